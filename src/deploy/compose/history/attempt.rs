//! The label of a node that says that the last `up` of a project has not succeeded.
//!
//! An `up` may fail before it has a plan, or because the hosts with the history do not answer. So the managers keep this, and not
//! the hosts. Its value is the history's number, so that it lapses when an `overlayctl` of 0.3.0 deploys.

use overlay_api::NodeUpdate;

use crate::compose::SurveyedHost;

/// The record of an `up` that has begun.
#[derive(Debug, Clone)]
pub struct AttemptLabel {
    pub(in crate::compose) key: String,
}

impl AttemptLabel {
    /// The label of a project.
    pub fn of(project: &str) -> Self {
        Self { key: format!("overlay.attempt.{project}") }
    }

    /// Whether the last `up` has not succeeded.
    pub fn is_set(&self, hosts: &[SurveyedHost]) -> bool {
        let has = |serial| hosts.iter().any(|host| host.node.labels.get(&self.key) == Some(&serial));
        newest(hosts).is_some_and(|(_, serial)| has(serial))
    }

    /// The changes of nodes that set or remove the label. A project without a history needs none.
    pub fn changes(&self, hosts: &[SurveyedHost], is_wanted: bool) -> Vec<(usize, NodeUpdate)> {
        let wanted = newest(hosts).filter(|_| is_wanted);
        let mut changes = Vec::new();
        for (index, host) in hosts.iter().enumerate() {
            let value = wanted.as_ref().filter(|(keeper, _)| *keeper == index).map(|(_, serial)| serial);
            let mut change = NodeUpdate::default();
            match value {
                _ if host.node.labels.get(&self.key) == value => continue,
                Some(serial) => drop(change.labels_add.insert(self.key.clone(), serial.clone())),
                None => change.labels_rm.push(self.key.clone()),
            }
            changes.push((index, change));
        }
        changes
    }
}

/// A host with the newest history, and the number of that.
fn newest(hosts: &[SurveyedHost]) -> Option<(usize, String)> {
    let used = hosts.iter().enumerate().filter(|(_, host)| !host.footprint.is_empty());
    let (serial, index) = used.map(|(index, host)| (host.footprint.history, index)).max()?;
    (serial > 0).then(|| (index, serial.to_string()))
}
