//! Record type 1: what a node announces about itself. There is one such record per node, so its key has no id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Ban, EndpointId, NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use super::{Advertisement, RecordKey, Report, SpareFacts, self_test};
use crate::cluster::intent::MAX_FLOATING;

pub(super) const KIND: u8 = 1;
pub(super) const LOSSY: u8 = 13;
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
    /// since the Unix epoch. Only the first [`MAX_UNREACHED`] entries are announced, and only those that it does not
    /// leave to the peer's [`Reporters`](super::Reporters).
    pub unreached: BTreeMap<NodeId, u64>,
    /// The watched peers that lose far more of its echoes than the others do. Each is a record of type 13, without a body.
    pub lossy: BTreeSet<NodeId>,
    /// Whether the node's host is about to shut down.
    pub shuts_down: bool,
    /// Whether it [offers](crate::datapath::direct_routing::is_offered) direct routing.
    pub direct_routing: bool,
    /// Its addresses in private networks, through which the tunnel may lead. Only the first [`MAX_PRIVATE`] count.
    pub private: Vec<IpAddr>,
    /// Its backends that are ejected on all ports on which they listen. Only the first 16 count. Names follow only this.
    pub ejected: BTreeSet<EndpointId>,
    /// The ports on which its backends fail clients. Only 32 are announced, the ejections first.
    pub troubles: Troubles,
    /// What it says about the floating addresses, by the first IP address of each.
    pub advertisements: BTreeMap<IpAddr, Advertisement>,
    /// What the node has found wrong. It travels in records of its own.
    pub report: Report,
    /// The multicast groups that its containers have joined in each network. These have records of their own too.
    pub groups: BTreeSet<(NetworkId, IpAddr)>,
    /// What it says about spares, also in records of their own.
    pub spares: SpareFacts,
    /// The bans that it has made without the managers, also in records of their own.
    pub bans: Vec<Ban>,
    /// The addresses of its host and the subnets of its bridges, also in records of their own.
    pub host: BTreeSet<IpNet>,
}

/// What is wrong with backends, by their primary endpoints and their TCP ports.
pub type Troubles = BTreeMap<(EndpointId, u16), Trouble>;

/// What a node has found on one port of one of its backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    /// Attempts to connect fail, or are answered late. So a sibling that fails too is less of an outlier.
    Strained,
    /// It is an outlier, and should get no new clients.
    Ejected,
}

/// The largest number of unreached peers that a node announces. A node that is cut off need not list 1,000 peers.
pub const MAX_UNREACHED: usize = 16;

/// The largest number of private addresses that a node announces.
pub const MAX_PRIVATE: usize = 4;

/// The largest number of ejected backends that a node announces.
pub(crate) const MAX_EJECTED: usize = 16;

/// The largest number of troubles that a node announces.
pub(crate) const MAX_TROUBLES: usize = 32;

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
    #[serde(default, rename = "stances", skip_serializing_if = "Vec::is_empty")]
    advertisements: Vec<(IpAddr, Advertisement)>,
    /// Each with its backend, its port, and whether it is an ejection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    troubles: Vec<([u8; 16], u16, bool)>,
    /// The name stands for the format on the link, so nodes with another one do not offer it to each other.
    #[serde(default, rename = "direct_streams", skip_serializing_if = "std::ops::Not::not")]
    direct_routing: bool,
}

impl NodeFact {
    /// The fact of a node that has nothing else to say.
    pub fn new(vtep: IpAddr, underlay_mtu: u16, version: &str) -> Self {
        Self {
            vtep,
            underlay_mtu,
            version: version.to_owned(),
            unreached: BTreeMap::new(),
            lossy: BTreeSet::new(),
            shuts_down: false,
            direct_routing: false,
            private: Vec::new(),
            ejected: BTreeSet::new(),
            troubles: Troubles::new(),
            advertisements: BTreeMap::new(),
            report: Report::default(),
            groups: BTreeSet::new(),
            spares: SpareFacts::default(),
            bans: Vec::new(),
            host: [].into(),
        }
    }

    /// The records of its lossy peers.
    pub(super) fn encode_lossy(&self) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
        self.lossy.iter().map(|node| (RecordKey { kind: LOSSY, id: *node.as_bytes() }, Vec::new()))
    }

    /// Adds such a record, within the limit.
    pub(super) fn decode_lossy(&mut self, key: &RecordKey) {
        if self.lossy.len() < MAX_UNREACHED {
            self.lossy.insert(NodeId::from_bytes(key.id));
        }
    }

    /// The records of the tests in its advertisements.
    pub(super) fn encode_self_tests(&self) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
        let all = self.advertisements.iter();
        all.filter_map(|(ip, it)| Some(self_test::encode(*ip, it.self_test.as_ref()?)))
    }

    /// Adds such a record to its advertisement.
    pub(super) fn decode_self_test(&mut self, key: &RecordKey, body: &[u8]) {
        if let Some((ip, test)) = self_test::decode(key, body) {
            self.advertisements.entry(ip).and_modify(|it| it.self_test = Some(test));
        }
    }

    /// Its backends that are ejected on any port. One may occur several times.
    pub fn ejected_on_any_port(&self) -> impl Iterator<Item = EndpointId> {
        let on_ports = self.troubles.iter().filter(|(_, trouble)| **trouble == Trouble::Ejected);
        on_ports.map(|((backend, _), _)| *backend).chain(self.ejected.iter().copied())
    }
}

pub(super) fn encode(fact: &NodeFact) -> Vec<u8> {
    let NodeFact {
        vtep,
        underlay_mtu,
        version,
        unreached,
        shuts_down,
        direct_routing,
        private,
        ejected,
        troubles,
        advertisements,
        lossy: _,
        report: _,
        groups: _,
        spares: _,
        bans: _,
        host: _,
    } = fact;
    let unreached = unreached.iter().map(|(node, since)| (*node.as_bytes(), *since));
    let of_kind = |kind| troubles.iter().filter(move |(_, trouble)| **trouble == kind);
    let troubles = of_kind(Trouble::Ejected).chain(of_kind(Trouble::Strained)).take(MAX_TROUBLES);
    super::encode(&EncodedNode {
        vtep: *vtep,
        underlay_mtu: *underlay_mtu,
        version: version.clone(),
        unreached: unreached.take(MAX_UNREACHED).collect(),
        shuts_down: *shuts_down,
        direct_routing: *direct_routing,
        private: private.clone(),
        ejected: ejected.iter().take(MAX_EJECTED).map(|backend| *backend.as_bytes()).collect(),
        advertisements: advertisements.clone().into_iter().collect(),
        troubles: troubles.map(|((id, port), it)| (*id.as_bytes(), *port, *it == Trouble::Ejected)).collect(),
    })
}

pub(super) fn decode(body: &[u8]) -> Option<NodeFact> {
    let node: EncodedNode = super::decode(body)?;
    let unreached = node.unreached.into_iter().map(|(node, since)| (NodeId::from_bytes(node), since));
    let troubles = node.troubles.into_iter().take(MAX_TROUBLES).map(|(backend, port, is_ejected)| {
        let trouble = if is_ejected { Trouble::Ejected } else { Trouble::Strained };
        ((EndpointId::from_bytes(backend), port), trouble)
    });
    Some(NodeFact {
        unreached: unreached.collect(),
        shuts_down: node.shuts_down,
        direct_routing: node.direct_routing,
        private: node.private.into_iter().take(MAX_PRIVATE).collect(),
        ejected: node.ejected.into_iter().take(MAX_EJECTED).map(EndpointId::from_bytes).collect(),
        troubles: troubles.collect(),
        advertisements: node.advertisements.into_iter().take(MAX_FLOATING).collect(),
        ..NodeFact::new(node.vtep, node.underlay_mtu, &node.version)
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
            lossy: Default::default(),
            shuts_down: true,
            direct_routing: true,
            private: vec!["10.0.0.7".parse().unwrap()],
            ejected: [EndpointId::from_bytes([8; 16])].into(),
            troubles: [(80, Trouble::Ejected), (81, Trouble::Strained)]
                .map(|(port, trouble)| ((EndpointId::from_bytes([8; 16]), port), trouble))
                .into(),
            advertisements: [(
                [192, 0, 2, 50].into(),
                Advertisement { announces: true, ..Advertisement::default() },
            )]
            .into(),
            groups: Default::default(),
            spares: Default::default(),
            bans: Vec::new(),
            host: [].into(),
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
            lossy: Default::default(),
            shuts_down: false,
            direct_routing: false,
            private: Vec::new(),
            ejected: BTreeSet::new(),
            troubles: Troubles::new(),
            advertisements: [].into(),
            groups: Default::default(),
            spares: Default::default(),
            bans: Vec::new(),
            host: [].into(),
            report: Report::default(),
        };
        assert_eq!(decode(&bytes), Some(fact));
    }
}
