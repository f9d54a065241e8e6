//! Sample nodes, facts and endpoints for tests and fuzzing. Each is identified by a small number.

use std::net::{Ipv4Addr, SocketAddr};

use overlay_api::model::{Endpoint, EndpointId, Labels, MacAddr, NetworkId, NodeId};
use overlay_core::cluster::facts::{FactStore, NodeFact, Version};

use super::config::GossipPeer;
use super::keys::Keys;
use super::signing::{FactsSignature, Sha256Digest, Signer};
#[cfg(test)]
use super::snapshot::Snapshot;
use crate::identity::sha256;

pub(super) fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

pub(super) fn addr(number: u8) -> SocketAddr {
    (Ipv4Addr::new(192, 0, 2, number), 7946).into()
}

/// The cluster's only gossip key.
pub(super) fn keys() -> Keys {
    Keys::single(1, [1; 32])
}

/// The signer of a node's facts. Its secret key is derived from the node's id.
pub(super) fn signer(node: NodeId) -> Signer {
    let id = node.as_bytes();
    let mut secret = [0; 32];
    secret[..16].copy_from_slice(id);
    Signer::new(&secret)
}

/// The owner's signature of all facts in its own store, and the version of these facts.
pub(super) fn signature(owner: NodeId, store: &FactStore) -> (Version, FactsSignature) {
    let (version, statement) = store.statement(owner).expect("its own store has no gap");
    (version, signer(owner).sign(&sha256(&statement), Sha256Digest::default()))
}

/// A node as the intent lists it.
pub(super) fn peer(node: NodeId, addr: SocketAddr) -> GossipPeer {
    GossipPeer { node, addr, facts_key: Some(signer(node).public_key()) }
}

pub(super) fn fact(number: u8) -> NodeFact {
    NodeFact {
        vtep: Ipv4Addr::new(192, 0, 2, number).into(),
        underlay_mtu: 1500,
        version: "0.1.0".into(),
        unreached: Default::default(),
        lossy: Default::default(),
        shuts_down: false,
        direct_routing: false,
        private: Vec::new(),
        ejected: Default::default(),
        troubles: Default::default(),
        advertisements: [].into(),
        groups: Default::default(),
        spares: Default::default(),
        bans: Vec::new(),
        host: [].into(),
        report: Default::default(),
    }
}

pub(super) fn endpoint(number: u8) -> Endpoint {
    Endpoint {
        id: EndpointId::from_bytes([number; 16]),
        network: NetworkId::from_bytes([1; 16]),
        name: format!("endpoint-{number}").parse().expect("a name"),
        mac: MacAddr::locally_administered([number; 6]),
        ip4: Some(Ipv4Addr::new(10, 0, 0, number)),
        ip6: None,
        aliases: vec![],
        labels: Labels::new(),
        forward: false,
        container_info: None,
        service: None,
    }
}

/// The numbers of a node's endpoints in a snapshot.
#[cfg(test)]
pub(super) fn endpoints_in(snapshot: &Snapshot, owner: u8) -> Vec<u8> {
    snapshot.view.endpoints_of(node(owner)).map(|endpoint| endpoint.id.as_bytes()[0]).collect()
}

/// These endpoints as a node announces them.
pub(super) fn by_id(
    endpoints: impl IntoIterator<Item = Endpoint>,
) -> overlay_core::cluster::facts::OwnEndpoints {
    endpoints.into_iter().map(|endpoint| (endpoint.id, endpoint)).collect()
}
