//! Record type 1: what a node announces about itself. There is one such record per node, so its key has no id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{EndpointId, NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use super::{RecordKey, Report, Stance};
use crate::cluster::intent::MAX_FLOATING;

pub(super) const KIND: u8 = 1;
pub(super) const KEY: RecordKey = RecordKey { kind: KIND, id: [0; 16] };

/// What a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFact {
    /// The address of the node's VTEP on the underlay.
    pub vtep: IpAddr,
    /// The MTU of the node's underlay device in bytes.
    pub underlay_mtu: u16,
    /// The version of the node's agent.
    pub version: String,
    /// The peers whose data port does not reply to this node. Each value is the start of that condition, in seconds
    /// since the Unix epoch. Only the first [`MAX_UNREACHED`] entries are announced.
    pub unreached: BTreeMap<NodeId, u64>,
    /// Whether the node's host is about to shut down.
    pub shuts_down: bool,
    /// Its addresses in private networks, through which the tunnel may lead. Only the first [`MAX_PRIVATE`] count.
    pub private: Vec<IpAddr>,
    /// Its backends that leave clients unanswered, and should get no new ones. Only the first 16 count.
    pub ejected: BTreeSet<EndpointId>,
    /// What it says about the floating addresses, by the first IP address of each.
    pub stances: BTreeMap<IpAddr, Stance>,
    /// What the node has found wrong. It travels in records of its own.
    pub report: Report,
    /// The multicast groups that its containers have joined in each network. These have records of their own too.
    pub groups: BTreeSet<(NetworkId, IpAddr)>,
}

/// The largest number of unreached peers that a node announces. A node that is cut off need not list 1,000 peers.
pub const MAX_UNREACHED: usize = 16;

/// The largest number of private addresses that a node announces.
pub const MAX_PRIVATE: usize = 4;

/// The largest number of ejected backends that a node announces.
const MAX_EJECTED: usize = 16;

#[derive(Serialize, Deserialize)]
struct EncodedNode {
    vtep: IpAddr,
    underlay_mtu: u16,
    version: String,
    #[serde(default)]
    unreached: Vec<([u8; 16], u64)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shuts_down: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    private: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ejected: Vec<[u8; 16]>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stances: Vec<(IpAddr, Stance)>,
}

pub(super) fn encode(fact: &NodeFact) -> Vec<u8> {
    let NodeFact {
        vtep,
        underlay_mtu,
        version,
        unreached,
        shuts_down,
        private,
        ejected,
        stances,
        report: _,
        groups: _,
    } = fact;
    let unreached = unreached.iter().map(|(node, since)| (*node.as_bytes(), *since));
    super::encode(&EncodedNode {
        vtep: *vtep,
        underlay_mtu: *underlay_mtu,
        version: version.clone(),
        unreached: unreached.take(MAX_UNREACHED).collect(),
        shuts_down: *shuts_down,
        private: private.clone(),
        ejected: ejected.iter().take(MAX_EJECTED).map(|backend| *backend.as_bytes()).collect(),
        stances: stances.clone().into_iter().collect(),
    })
}

pub(super) fn decode(body: &[u8]) -> Option<NodeFact> {
    let EncodedNode { vtep, underlay_mtu, version, unreached, shuts_down, mut private, ejected, stances } =
        super::decode(body)?;
    private.truncate(MAX_PRIVATE);
    let unreached = unreached.into_iter().map(|(node, since)| (NodeId::from_bytes(node), since)).collect();
    let ejected = ejected.into_iter().take(MAX_EJECTED).map(EndpointId::from_bytes).collect();
    Some(NodeFact {
        vtep,
        underlay_mtu,
        version,
        unreached,
        shuts_down,
        private,
        ejected,
        stances: stances.into_iter().take(MAX_FLOATING).collect(),
        groups: Default::default(),
        report: Report::default(),
    })
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    #[test]
    fn a_fact_survives_encoding_and_decoding() {
        let fact = NodeFact {
            vtep: "192.0.2.7".parse().unwrap(),
            underlay_mtu: 1500,
            version: "0.1.0".into(),
            unreached: BTreeMap::from([(NodeId::from_bytes([7; 16]), 300)]),
            shuts_down: true,
            private: vec!["10.0.0.7".parse().unwrap()],
            ejected: [EndpointId::from_bytes([8; 16])].into(),
            stances: [([192, 0, 2, 50].into(), Stance { announces: true, ..Stance::default() })].into(),
            groups: Default::default(),
            report: Report::default(),
        };
        let bytes = encode(&fact);
        assert_eq!(decode(&bytes), Some(fact));
        assert_eq!(decode(&bytes[..12]), None);
    }

    #[test]
    fn fields_may_be_missing_or_unknown() {
        #[derive(Serialize)]
        struct Other {
            vtep: IpAddr,
            underlay_mtu: u16,
            version: &'static str,
            added_later: u8,
        }
        let vtep = "2001:db8::1".parse().unwrap();
        let bytes = super::super::encode(&Other { vtep, underlay_mtu: 9000, version: "9", added_later: 1 });
        let fact = NodeFact {
            vtep,
            underlay_mtu: 9000,
            version: "9".into(),
            unreached: BTreeMap::new(),
            shuts_down: false,
            private: Vec::new(),
            ejected: BTreeSet::new(),
            stances: [].into(),
            groups: Default::default(),
            report: Report::default(),
        };
        assert_eq!(decode(&bytes), Some(fact));
    }
}
