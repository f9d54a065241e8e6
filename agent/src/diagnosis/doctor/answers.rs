//! Collects what the nodes answer when they are asked to examine themselves.

use std::collections::BTreeMap;

use overlay_api::model::NodeId;
use overlay_api::{Diagnosis, UnconfirmedNode};
use overlay_core::cluster::facts::Report;
use overlay_core::cluster::model::Node;
use overlayd_cluster::peers::PeerError;
use overlayd_cluster::peers::wire::Examined;

/// The answers so far.
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) reports: BTreeMap<NodeId, Report>,
    /// The result without its findings.
    pub(crate) diagnosis: Diagnosis,
}

impl Answers {
    /// The answers of other nodes, or why there are none.
    pub(crate) fn of(nodes: Vec<(Node, Result<Examined, PeerError>)>) -> Self {
        let mut answers = Self::default();
        for (Node { id, hostname, .. }, answer) in nodes {
            match answer {
                Ok(examined) => {
                    let report = answers.count(&hostname, examined);
                    answers.reports.insert(id, report);
                }
                Err(error) => {
                    answers.diagnosis.unexamined.push(UnconfirmedNode { hostname, cause: error.to_string() });
                }
            }
        }
        answers
    }

    /// Notes that a host has examined itself and what it has repaired. Returns its report.
    pub(crate) fn count(&mut self, hostname: &str, Examined { report, repaired, .. }: Examined) -> Report {
        let on_host = |what: String| format!("{what} on {hostname}").replace(char::is_control, " ");
        self.diagnosis.repaired.extend(repaired.into_iter().map(on_host));
        self.diagnosis.examined += 1;
        report
    }
}
