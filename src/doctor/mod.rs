//! Finds out what is wrong in a cluster, and names each cause once.
//!
//! Each agent observes its host, its endpoints and some of its paths, and makes a [`Report`] of them. [`diagnose`] makes findings
//! of the reports of all nodes: of those that gossip has brought, or of fresh ones if `overlayctl doctor` asks.
//!
//! | module | does |
//! |---|---|
//! | `host`, `endpoints` | make symptoms of what one node observes |
//! | `probing` | chooses the paths that a node probes, and judges the measurements |
//! | `history` | dates symptoms, and chooses those that the node announces |
//! | `examination` | holds what is known about all nodes |
//! | `absent` | finds agents and hosts that do not answer |
//! | `paths`, `blame` | find faults between nodes, and the place that explains them |
//! | `symptoms` | merges the symptoms that several nodes have |
//! | `settings` | finds full subnets and devices with a small MTU |
//! | `text` | names, lists and limits for texts |
//!
//! [`Report`]: crate::facts::Report

mod absent;
mod blame;
mod endpoints;
mod examination;
mod history;
mod host;
mod paths;
mod probing;
mod settings;
mod symptoms;
#[cfg(test)]
mod tests;
mod text;

use std::cmp::Reverse;

pub use self::endpoints::{EndpointObservation, Interface, Listener};
pub use self::examination::Examination;
pub use self::history::History;
pub use self::host::{Certificate, Disk, HeldPort, HostObservation, Usage};
pub use self::probing::{BURST, Depth, SAMPLE, clock_ahead, loss_percent, peers_to_probe};
pub use self::symptoms::of_lone_host;
pub(crate) use self::text::list;
use crate::api::Finding;

/// The faults of the cluster, the worst first.
pub fn diagnose(examination: &Examination<'_>) -> Vec<Finding> {
    let absent = absent::find(examination);
    let mut findings = absent::findings(examination, &absent);
    findings.extend(paths::findings(examination, &absent));
    findings.extend(settings::findings(examination));
    symptoms::add_findings(examination, &absent, &mut findings);
    findings.sort_by_key(|finding| Reverse(finding.severity));
    findings.into_iter().map(text::printable).collect()
}
