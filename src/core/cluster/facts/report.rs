//! Record types 5 and 6: what a node has found wrong with itself, and with its paths to other nodes. A healthy node has no such
//! records. Each symptom and each path is a record of its own, so that it fits into a datagram.

use overlay_api::model::{NodeId, Severity};
use serde::{Deserialize, Serialize};

use super::RecordKey;

pub(super) const SYMPTOM: u8 = 5;
pub(super) const PATH: u8 = 6;

/// How many symptoms a node announces at most, and how many paths.
pub const MAX_ANNOUNCED: usize = 16;

/// A longer record is ignored, in bytes.
const MAX_SIZE: usize = 8 << 10;

/// What a node has found when it examined itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// What is wrong on the node.
    pub symptoms: Vec<Symptom>,
    /// Its paths to some other nodes.
    pub paths: Vec<Path>,
}

/// A fault that a node can see by itself. It comes as text, so that older nodes can show kinds that they do not know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Symptom {
    /// The kind of fault.
    pub kind: String,
    /// How bad it is.
    pub severity: Severity,
    /// The network that it concerns.
    pub network: Option<String>,
    /// The service that it concerns.
    pub service: Option<String>,
    /// The endpoints that it concerns.
    pub endpoints: Vec<String>,
    /// What is wrong. It has no measurements and no names of nodes, so it is the same for the same cause at any time and place.
    pub text: String,
    /// What was observed.
    pub evidence: Vec<String>,
    /// Who suffers from it.
    pub affected: String,
    /// What to do.
    pub hint: String,
    /// When it was first seen, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// The other nodes that it concerns, such as those of the servers that do not answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub towards: Vec<NodeId>,
    /// The names of those servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
}

/// What a node has found out about its path to another one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The other node.
    pub to: NodeId,
    /// When a fault was first seen, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// Whether the data port gives no replies.
    pub is_silent: bool,
    /// Whether the other node's requests to this one's data port arrive all the same.
    pub hears: Option<bool>,
    /// How many of 100 echoes are lost, if it is more than by chance.
    pub loss_percent: Option<u8>,
    /// How often the path has failed within a minute, if the loss comes from that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outages: Option<u8>,
    /// The path's MTU in bytes, if it is less than that of both nodes' devices.
    pub narrow: Option<u16>,
    /// The manager API's port.
    pub api: Knock,
    /// The gossip port, over TCP.
    pub gossip_tcp: Knock,
    /// The gossip port, over UDP.
    pub gossip_udp: Knock,
    /// By how many seconds the other node's clock is ahead, if the clocks disagree.
    pub clock_ahead: Option<i64>,
}

/// The result of an attempt to reach an agent on one port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Knock {
    /// The agent answers.
    Open,
    /// The host refuses the connection.
    Refused,
    /// Nothing comes back.
    Silent,
    /// The kernel accepts the connection, but no program answers.
    Stalls,
    /// One side does not accept the other one's certificate.
    Untrusted,
    /// There was no attempt.
    #[default]
    #[serde(other)]
    Untried,
}

impl Knock {
    /// Whether the attempt did not reach a program.
    pub const fn is_closed(self) -> bool {
        matches!(self, Self::Refused | Self::Silent)
    }
}

impl Symptom {
    /// What tells one cause from another. Faults with different cures have different causes.
    pub fn cause(&self) -> (&str, &Option<String>, &Option<String>, &str, &str) {
        (&self.kind, &self.network, &self.service, &self.text, &self.hint)
    }
}

impl Path {
    /// A path about which nothing is known.
    pub fn new(to: NodeId) -> Self {
        Self { to, ..Self::default() }
    }

    /// The results for all of the agent's ports.
    pub const fn knocks(&self) -> [Knock; 3] {
        [self.api, self.gossip_tcp, self.gossip_udp]
    }

    /// Whether anything is wrong with it.
    pub fn is_faulty(&self) -> bool {
        self.is_silent
            || self.loss_percent.is_some()
            || self.narrow.is_some()
            || self.clock_ahead.is_some()
            || self.knocks().iter().any(|knock| !matches!(knock, Knock::Open | Knock::Untried))
    }
}

pub(super) fn encode(report: &Report) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
    let symptoms = (0_u128..).zip(report.symptoms.iter().take(MAX_ANNOUNCED));
    let symptoms = symptoms.map(|(number, symptom)| {
        (RecordKey { kind: SYMPTOM, id: number.to_be_bytes() }, super::encode(symptom))
    });
    let paths = report.paths.iter().take(MAX_ANNOUNCED);
    symptoms.chain(paths.map(|path| (RecordKey { kind: PATH, id: *path.to.as_bytes() }, super::encode(path))))
}

/// Adds a record to `report`, within the limits.
pub(super) fn decode_into(report: &mut Report, kind: u8, body: &[u8]) {
    match kind {
        _ if body.len() > MAX_SIZE => {}
        SYMPTOM if report.symptoms.len() < MAX_ANNOUNCED => report.symptoms.extend(super::decode(body)),
        PATH if report.paths.len() < MAX_ANNOUNCED => report.paths.extend(super::decode(body)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::facts::{FactStore, NodeFact};
    use crate::fixtures::{fact, node_id};

    #[test]
    fn a_report_travels_with_its_node_up_to_the_limit_and_is_withdrawn() {
        let symptom = |n: u8| Symptom { kind: format!("kind_{n}"), ..Symptom::default() };
        let path = |n| Path { api: Knock::Refused, ..Path::new(node_id(n)) };
        let report = |count| Report {
            symptoms: (1..=count).map(symptom).collect(),
            paths: (1..=count).map(path).collect(),
        };
        let (mut owner, mut other) = (FactStore::new(node_id(1), 1), FactStore::new(node_id(2), 1));
        for (sent, received) in [(2, 2), (40, 16), (0, 0)] {
            other.merge(owner.announce(&NodeFact { report: report(sent), ..fact(1, 1500) }, &[]).unwrap());
            assert_eq!(other.node_fact(node_id(1)).unwrap().report, report(received));
        }
    }

    #[test]
    fn a_result_of_a_later_version_counts_as_no_attempt() {
        assert_eq!(super::super::decode(&super::super::encode(&"later")), Some(Knock::Untried));
    }
}
