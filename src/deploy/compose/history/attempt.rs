//! Records on one node that the last `up` of a project has not succeeded.
//!
//! An `up` may fail before it has a plan, or because the hosts with the history do not answer. So the managers keep this, and not
//! the hosts. Its value is the history's number, so that it lapses when an `overlayctl` of 0.3.0 deploys.

use overlay_core::projects::HostChange;

use crate::compose::SurveyedHost;

/// The last `up` of a project.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The project's name.
    pub project: &'a str,
}

impl Attempt<'_> {
    /// Whether it has begun and not succeeded.
    pub fn is_open(self, hosts: &[SurveyedHost]) -> bool {
        newest(hosts).is_some_and(|(_, serial)| {
            hosts.iter().any(|host| host.project(self.project).attempt == Some(serial))
        })
    }

    /// The changes of hosts that open or close it. A project without a history needs none.
    pub fn changes(self, hosts: &[SurveyedHost], is_open: bool) -> Vec<(usize, HostChange)> {
        let wanted = if is_open { newest(hosts) } else { None };
        let change = |(index, host): (usize, &SurveyedHost)| {
            let serial = wanted.filter(|(keeper, _)| *keeper == index).map(|(_, serial)| serial);
            (host.project(self.project).attempt != serial).then_some((index, HostChange::Attempt(serial)))
        };
        hosts.iter().enumerate().filter_map(change).collect()
    }
}

/// A host with the newest history, and the number of that.
fn newest(hosts: &[SurveyedHost]) -> Option<(usize, u64)> {
    let used = hosts.iter().enumerate().filter(|(_, host)| !host.footprint.is_empty());
    let (serial, index) = used.map(|(index, host)| (host.footprint.history, index)).max()?;
    (serial > 0).then_some((index, serial))
}
