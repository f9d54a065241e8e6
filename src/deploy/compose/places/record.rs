//! A footprint is stored twice: in a label of the node, for when the host does not answer, and in a file of the host, for when the
//! managers are restored from a backup. Each write has a higher serial number, and the newer copy counts.

use std::collections::BTreeMap;

use overlay_api::model::Labels;
use overlay_api::text::Hinted;
use serde::{Deserialize, Serialize};

use crate::compose::{Footprint, MoveMark, SurveyedHost};

/// The content of the host's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostRecord {
    /// The serial number of the write.
    pub serial: u64,
    /// What the project has on the host.
    pub footprint: Footprint,
}

/// What the two copies of a footprint have shown.
#[derive(Debug, Clone, Default)]
pub struct RecordState {
    /// The higher one of their serial numbers.
    pub serial: u64,
    /// Whether one of them is behind, so that the next rollout writes both.
    pub is_behind: bool,
    /// Why the footprint is unknown. Nothing may then start, and nothing may replace the record.
    pub damage: Option<Hinted>,
    /// The marks that the moves of other projects have left on the host, by the names of those projects.
    pub(crate) other_moves: BTreeMap<String, Vec<MoveMark>>,
}

impl HostRecord {
    /// The key of the label with the serial number. It is a label of its own, because version 0.3.0 would drop it from the
    /// footprint, whose changes would then pass for a restored backup.
    pub fn serial_key(project: &str) -> String {
        format!("overlay.record.{project}")
    }
}

impl SurveyedHost {
    /// Finds the project's footprint in the node's labels and in the host's files. `listing` has a line for each file, of any
    /// project: its path, which ends in `/PROJECT.json`, a tab, and its content.
    pub fn read_records(&mut self, project: &str, listing: &str) {
        let files = Vec::from_iter(listing.lines().filter_map(|line| {
            let (path, json) = line.split_once('\t')?;
            Some((path.rsplit('/').next()?.strip_suffix(".json")?, path, json))
        }));
        let read = |project: &str| {
            let own =
                files.iter().filter(|(name, ..)| *name == project).map(|(_, path, json)| (*path, *json));
            newest(project, self.name(), &self.node.labels, own)
        };
        let (footprint, mut record) = read(project);
        let projects = Footprint::projects(&self.node.labels).chain(files.iter().map(|(name, ..)| *name));
        record.other_moves =
            projects.filter(|it| *it != project).map(|it| (it.to_owned(), read(it).0.moves)).collect();
        (self.footprint, self.record) = (footprint, record);
    }
}

/// `files` has paths and their contents.
fn newest<'a>(
    project: &str,
    host: &str,
    labels: &Labels,
    files: impl Iterator<Item = (&'a str, &'a str)>,
) -> (Footprint, RecordState) {
    let mut state = RecordState::default();
    let damage = |what: String, error: serde_json::Error, cure: String| {
        Hinted::new(
            format!("cannot read {what}, which says where {project} has its data: {error}"),
            format!("if a newer overlayctl has written it, use that version. Otherwise {cure}"),
        )
    };
    let mut on_host: Option<HostRecord> = None;
    for (path, json) in files {
        match serde_json::from_str::<HostRecord>(json) {
            Ok(record) if on_host.as_ref().is_some_and(|it| it.serial > record.serial) => {}
            Ok(record) => on_host = Some(record),
            Err(error) => {
                let cure = "remove that file, and the cluster's copy of it counts".to_owned();
                state.damage = Some(damage(format!("{path} on {host}"), error, cure));
            }
        }
    }
    let serial = labels.get(&HostRecord::serial_key(project)).and_then(|it| it.parse().ok()).unwrap_or(0);
    let in_label = Footprint::read(project, labels);
    state.serial = on_host.as_ref().map_or(serial, |it| it.serial.max(serial));
    state.is_behind = match (&in_label, &on_host) {
        (Ok(label), Some(record)) => (serial, label) != (record.serial, &record.footprint),
        (Ok(label), None) => !label.is_empty(),
        (Err(_), _) => true,
    };
    let footprint = match (in_label, on_host) {
        (_, Some(record)) if record.serial > serial => record.footprint,
        (Ok(label), Some(record)) if record.serial == serial => completed(label, record.footprint),
        (Err(_), Some(record)) if record.serial == serial => record.footprint,
        (Ok(label), _) => label,
        (Err(error), _) => {
            let key = Footprint::key(project);
            let cure = format!(
                "correct it with `overlayctl node update {host} --label-add`; or `overlayctl node update {host} \
                 --label-rm {key}` forgets it, and with it which copies on {host} are old"
            );
            state.damage = Some(damage(format!("the label {key} of {host}"), error, cure));
            Footprint::default()
        }
    };
    (footprint, state)
}

/// Version 0.3.0 writes only the label, and drops the fields that it does not know.
fn completed(mut label: Footprint, on_host: Footprint) -> Footprint {
    if label != on_host {
        let has_run = |service| label.services.contains(service) || label.former.contains(service);
        label.anonymous = on_host.anonymous.iter().filter(|it| has_run(&it.service)).cloned().collect();
        label.stopped_at = on_host.stopped_at;
    }
    label
}
