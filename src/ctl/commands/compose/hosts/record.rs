//! Stores what a project has on a host: in the labels of its node, and in a file of the host.

use std::time::SystemTime;

use overlay_api::{NodeUpdate, routes};
use overlay_deploy::compose::{Footprint, HostRecord, SurveyedHost, obsolete_marks};
use parking_lot::Mutex;
use serde_json::json;

use super::{Host, Logins};
use crate::error::{Error, failure};
use crate::steps::Reporter;

const SCRIPT: &str = include_str!("record.sh");

/// The folder below which root keeps the files of projects.
pub(super) const ROOT_BASE: &str = "/var/lib";

/// The listing for [`SurveyedHost::read_records`].
pub(super) fn read_all(host: &Host, footprint: &Footprint) -> Result<String, Error> {
    let folder = footprint.folder.as_deref().unwrap_or_default();
    host.ask("read the project's record", SCRIPT, &["read_all", ROOT_BASE, folder])
}

impl Logins<'_> {
    /// Stores a footprint. The label is enough to go on, since a full disk must not stop the move that mends it.
    pub(crate) fn record(
        &self,
        manager: &Host,
        project: &str,
        host: &SurveyedHost,
        footprint: &Footprint,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        if let Some(damage) = &host.record.damage {
            return Err(Error::Step(damage.clone()));
        }
        let record = HostRecord { serial: next_serial(host.record.serial), footprint: footprint.clone() };
        let keys = [Footprint::key(project), HostRecord::serial_key(project)];
        let mut change = NodeUpdate::default();
        match footprint.label() {
            Some(label) => change.labels_add.extend(keys.into_iter().zip([label, record.serial.to_string()])),
            None => change.labels_rm.extend(keys),
        }
        change.labels_rm.extend(obsolete_marks(project, &host.node.labels, footprint));
        manager.call(routes::UPDATE_NODE.request(&host.node.id.to_string(), &change))?;
        if let Err(error) = self.store(host, &record) {
            reporter.warn(format!(
                "{error}; until the next `overlayctl compose up`, only the managers know what {project} has on {}",
                host.name()
            ));
        }
        Ok(())
    }

    fn store(&self, host: &SurveyedHost, record: &HostRecord) -> Result<(), Error> {
        let surveyed = host.survey().and_then(|it| it.folder.to_str()).filter(|it| !it.is_empty());
        let folder = record.footprint.folder.as_deref().or(surveyed);
        let Some(file) = folder.map(|it| format!("{it}.json")).or(host.record.file.clone()) else {
            return Ok(());
        };
        let index = self.nodes.iter().position(|node| node.row.id == host.node.id);
        let gone = || failure(format!("{} has left the cluster", host.name()), "run the command again");
        let login = self.host(index.ok_or_else(gone)?)?;
        if record.footprint.is_empty() {
            return login.script(&format!("remove {file}"), SCRIPT, &["remove", &file]).map(drop);
        }
        let text = json!(record).to_string();
        let arguments = ["store", &file, &text.len().to_string()];
        login
            .feed_script(&format!("write {file}"), SCRIPT, &arguments, &mut |input| {
                input.write_all(text.as_bytes())
            })
            .map(drop)
    }
}

/// A number above `known` and above all that this command has used. It follows the clock, so that a project which was removed and
/// deployed again is still newer than a backup of its first life.
fn next_serial(known: u64) -> u64 {
    static LAST: Mutex<u64> = Mutex::new(0);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let mut last = LAST.lock();
    *last = known.max(*last).saturating_add(1).max(now.try_into().unwrap_or_default());
    *last
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::run_script_in;

    #[test]
    fn a_record_is_whole_or_stays_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let run = |words: &[&str], input: &str| run_script_in(dir.path(), SCRIPT, words, input.as_bytes());
        let all = || run(&["read_all", "base", "ann's files/shop"], "").unwrap();
        assert_eq!(all(), "");
        run(&["store", "base/overlay-compose/blog.json", "4"], "blog").unwrap();
        run(&["store", "ann's files/shop.json", "3"], "one").unwrap();
        run(&["store", "ann's files/shop.json", "3"], "tw").unwrap_err();
        assert_eq!(all(), "base/overlay-compose/blog.json\tblog\nann's files/shop.json\tone\n");
        run(&["remove", "ann's files/shop.json"], "").unwrap();
        assert_eq!(all(), "base/overlay-compose/blog.json\tblog\n");
    }

    #[test]
    fn serial_numbers_rise_also_if_the_clock_is_behind() {
        let ahead = next_serial(0) + 1_000_000;
        let first = next_serial(ahead);
        assert!(ahead < first && first < next_serial(ahead));
    }
}
