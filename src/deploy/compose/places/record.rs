//! A footprint is stored twice: by the managers, for when the host does not answer, and in a file of the host, for when the
//! managers are restored from a backup. Each write has a higher serial number, and the newer copy counts.

use std::collections::BTreeMap;

use overlay_api::text::Hinted;
use overlay_core::projects::ProjectOnHost;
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

impl SurveyedHost {
    /// Finds the project's footprint in the managers' table and in the host's files. `listing` has a line for each file, of any
    /// project: its path, which ends in `/PROJECT.json`, a tab, and its content.
    pub fn read_records(&mut self, project: &str, listing: &str) {
        let files = Vec::from_iter(listing.lines().filter_map(|line| {
            let (path, json) = line.split_once('\t')?;
            Some((path.rsplit('/').next()?.strip_suffix(".json")?, path, json))
        }));
        let rows = &self.projects.projects;
        let read = |project: &str| {
            let own =
                files.iter().filter(|(name, ..)| *name == project).map(|(_, path, json)| (*path, *json));
            newest(project, self.name(), rows.get(project).cloned().unwrap_or_default(), own)
        };
        let (footprint, mut record) = read(project);
        let projects = rows.keys().map(String::as_str).chain(files.iter().map(|(name, ..)| *name));
        record.other_moves =
            projects.filter(|it| *it != project).map(|it| (it.to_owned(), read(it).0.moves)).collect();
        (self.footprint, self.record) = (footprint, record);
    }
}

/// Returns the newest footprint among the managers' `row` and the host's `files`, which are paths with contents.
fn newest<'a>(
    project: &str,
    host: &str,
    row: ProjectOnHost,
    files: impl Iterator<Item = (&'a str, &'a str)>,
) -> (Footprint, RecordState) {
    let mut state = RecordState::default();
    let mut on_host: Option<HostRecord> = None;
    for (path, json) in files {
        match serde_json::from_str::<HostRecord>(json) {
            Ok(record) if on_host.as_ref().is_some_and(|it| it.serial > record.serial) => {}
            Ok(record) => on_host = Some(record),
            Err(error) => {
                state.damage = Some(Hinted::new(
                    format!("cannot read {path} on {host}, which says where {project} has its data: {error}"),
                    "if a newer overlayctl has written it, use that version. Otherwise remove that file, and the cluster's \
                     copy of it counts",
                ));
            }
        }
    }
    let serial = row.serial.unwrap_or_default();
    let in_table = row.damage(project, host).map_or(Ok(row.footprint.unwrap_or_default()), Err);
    state.serial = on_host.as_ref().map_or(serial, |it| it.serial.max(serial));
    state.is_behind = match (&in_table, &on_host) {
        (Ok(stored), Some(record)) => (serial, stored) != (record.serial, &record.footprint),
        (Ok(stored), None) => !stored.is_empty(),
        (Err(_), _) => true,
    };
    let footprint = match (in_table, on_host) {
        (_, Some(record)) if record.serial > serial => record.footprint,
        (Ok(stored), Some(record)) if record.serial == serial => completed(stored, record.footprint),
        (Err(_), Some(record)) if record.serial == serial => record.footprint,
        (Ok(stored), _) => stored,
        (Err(damage), _) => {
            state.damage = Some(damage);
            Footprint::default()
        }
    };
    (footprint, state)
}

/// Completes the managers' footprint from the host's. Version 0.3.0 writes only the former, and drops unknown fields.
fn completed(mut stored: Footprint, on_host: Footprint) -> Footprint {
    if stored != on_host {
        let has_run = |service| stored.services.contains(service) || stored.former.contains(service);
        stored.anonymous = on_host.anonymous.iter().filter(|it| has_run(&it.service)).cloned().collect();
        stored.stopped_at = on_host.stopped_at;
    }
    stored
}
