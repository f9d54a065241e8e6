//! The decoded facts of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId};

use super::{NodeFact, RecordKey, Report, ban, group, host, node, report, restart, self_test, spare};
use crate::cluster::shared::SharedMap;

/// The facts of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeView {
    /// What the node announces about itself.
    pub fact: Option<NodeFact>,
    /// The node's endpoints.
    pub endpoints: SharedMap<EndpointId, Endpoint>,
    /// The endpoints that it announces in networks whose constraints it does not meet. They are only shown to users.
    pub ignored: BTreeMap<EndpointId, Endpoint>,
    /// Set if the node's agent has stopped and will start again. The other nodes keep its facts for this time, because
    /// its data path keeps running.
    pub restart_hold: Option<Duration>,
}

impl NodeView {
    /// The endpoints that `other` lacks, or has in another state.
    pub fn endpoints_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Endpoint> {
        self.endpoints.changes_since(&other.endpoints).filter_map(|(_, _, endpoint)| endpoint)
    }

    /// Whether the facts are the same, apart from endpoints, their multicast groups, and the node's bans, further addresses and observations.
    pub(super) fn is_same_host(&self, other: &Self) -> bool {
        let rest = |node: &Self| {
            node.fact.clone().map(|fact| NodeFact {
                groups: BTreeSet::new(),
                bans: Vec::new(),
                host: BTreeSet::new(),
                unreached: BTreeMap::new(),
                lossy: BTreeSet::new(),
                report: Report::default(),
                ..fact
            })
        };
        (self.fact == other.fact || rest(self) == rest(other)) && self.restart_hold == other.restart_hold
    }

    /// Decodes the records of one owner, but not its endpoints. Tombstones, and records with an unknown type or a malformed body,
    /// are skipped.
    pub(super) fn decode<'a>(records: impl Iterator<Item = (&'a RecordKey, Option<&'a [u8]>)>) -> Self {
        let mut view = Self::default();
        for (key, body) in records.filter_map(|(key, body)| Some((key, body?))) {
            match (key.kind, &mut view.fact) {
                (node::KIND, fact) => *fact = node::decode(body).or(fact.take()),
                (restart::KIND, _) => view.restart_hold = restart::decode(body),
                // The node's own record has a lower type, so it has been read.
                (report::SYMPTOM | report::PATH, Some(fact)) => {
                    report::decode_into(&mut fact.report, key.kind, body);
                }
                (self_test::KIND, Some(fact)) => fact.decode_self_test(key, body),
                (node::LOSSY, Some(fact)) => fact.decode_lossy(key),
                (ban::KIND, Some(fact)) => ban::decode_into(&mut fact.bans, body),
                (host::KIND, Some(fact)) => host::decode_into(&mut fact.host, body),
                (group::KIND, Some(fact)) => group::decode_into(&mut fact.groups, body),
                (spare::STATE | spare::COVER | spare::DOCKER_DOWN | spare::FAILED, Some(fact)) => {
                    fact.spares.decode(key.kind, body);
                }
                _ => {}
            }
        }
        view
    }
}
