//! Stores what a project has on a host: with the managers, and in a file of the host.

use std::path::PathBuf;
use std::time::SystemTime;

use overlay_api::{IntentVersion, NodeUpdate, routes};
use overlay_core::cluster::intent::NodeChange;
use overlay_core::cluster::upgrade;
use overlay_core::projects::ProjectChange;
use overlay_deploy::compose::{HostRecord, SurveyedHost};
use parking_lot::Mutex;
use serde_json::json;

use super::{Host, Logins};
use crate::error::{Error, failure};
use crate::projects::Members;

const SCRIPT: &str = include_str!("record.sh");

/// The directory with the files and records of projects.
const BASE: &str = "/var/lib/overlay-compose";

/// Reads the host's records into `surveyed`, and returns the project's directory there.
pub(super) fn read(host: &Host, project: &str, surveyed: &mut SurveyedHost) -> Result<PathBuf, Error> {
    let output =
        host.files(path(project)).ask("read the project's record", SCRIPT, &["read_all", BASE, project])?;
    let (default_folder, listing) = output.split_once('\n').unwrap_or_default();
    surveyed.read_records(project, listing);
    Ok(surveyed.footprint.folder.as_deref().unwrap_or(default_folder).into())
}

fn path(project: &str) -> String {
    format!("{BASE}/{project}.json")
}

impl Host {
    /// Lets this manager change a project. One of 0.6.0 takes the change only as labels.
    pub(crate) fn change_table(&self, project: &str, change: ProjectChange) -> Result<IntentVersion, Error> {
        if upgrade::projects::has_routes(&self.version) {
            return self.call(routes::CHANGE_PROJECT.request(project, &json!(change)));
        }
        let mut version = IntentVersion { version: 0 };
        for (node, change) in upgrade::projects::changes(&self.members()?.projects(), project, change) {
            let NodeChange { availability, labels_rm, labels_add, .. } = change;
            version = self.call(
                routes::UPDATE_NODE
                    .request(&node.to_string(), &NodeUpdate { availability, labels_rm, labels_add }),
            )?;
        }
        Ok(version)
    }

    /// Asks this host's agent for the members and the projects.
    pub(crate) fn members(&self) -> Result<Members, Error> {
        Members::new(self.call(routes::LIST_NODE_DETAILS.request())?, || {
            self.call(routes::LIST_PROJECTS.request())
        })
    }
}

impl Logins<'_> {
    /// Writes the host's own copy of a footprint.
    pub(crate) fn store(&self, project: &str, host: &SurveyedHost, record: &HostRecord) -> Result<(), Error> {
        if host.survey().is_none() && record.footprint.folder.is_none() {
            return Ok(());
        }
        let file = path(project);
        let index = self.nodes.iter().position(|node| node.row.id == host.node.id);
        let gone = || failure(format!("{} has left the cluster", host.name()), "run the command again");
        let login = self.host(index.ok_or_else(gone)?)?;
        let files = login.files(&file);
        if record.footprint.is_empty() {
            return files.write(&format!("remove {file}"), SCRIPT, &["remove", &file], "").map(drop);
        }
        let text = json!(record).to_string();
        let arguments = ["store", &file, &text.len().to_string()];
        files.write(&format!("write {file}"), SCRIPT, &arguments, &text).map(drop)
    }
}

/// A number above `known` and above all that this command has used. It follows the clock, so that a project which was removed and
/// deployed again is still newer than a backup of its first life.
pub(crate) fn next_serial(known: u64) -> u64 {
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
        let all = || run(&["read_all", "base", "shop"], "").unwrap();
        assert_eq!(all(), "base/shop\n");
        run(&["store", "base/blog.json", "4"], "blog").unwrap();
        run(&["store", "base/shop.json", "3"], "one").unwrap();
        run(&["store", "base/shop.json", "3"], "tw").unwrap_err();
        assert_eq!(all(), "base/shop\nbase/blog.json\tblog\nbase/shop.json\tone\n");
        run(&["remove", "base/shop.json"], "").unwrap();
        assert_eq!(all(), "base/shop\nbase/blog.json\tblog\n");
    }

    #[test]
    fn serial_numbers_rise_also_if_the_clock_is_behind() {
        let ahead = next_serial(0) + 1_000_000;
        let first = next_serial(ahead);
        assert!(ahead < first && first < next_serial(ahead));
    }
}
