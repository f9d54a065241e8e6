//! What gossip needs to start.

use std::net::SocketAddr;
use std::sync::Arc;

use overlay_api::hex;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use tokio::sync::watch;

use super::keys::Keys;
use super::signing::{FactsKey, Signer};
use crate::identity::Credentials;

/// What gossip needs to start.
pub struct GossipConfig {
    /// This node's id.
    pub me: NodeId,
    /// The number of this boot. It must be higher than at every earlier boot: other nodes ignore messages with a lower
    /// one, and two boots with the same number would encrypt different datagrams with the same nonces.
    pub generation: u64,
    /// The address to listen on, for both UDP and TCP. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// The address at which other nodes reach this one. Port 0 stands for the port that gossip listens on.
    pub advertise: SocketAddr,
    /// The cluster's gossip keys, and a notification of each change.
    pub keys: watch::Receiver<Keys>,
    /// Signs this node's facts. The intent contains the public key.
    pub signer: Signer,
    /// This node's certificate, and the CAs that it trusts.
    pub credentials: Arc<Credentials>,
    /// Whether gossip waits for the first [`Gossip::announce`](super::Gossip::announce) before it does anything. Set
    /// this if no interface has this node's address yet. The node would hear from nobody then, and take all others for
    /// dead.
    pub starts_silent: bool,
}

/// A node of the cluster, as the intent lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipPeer {
    /// The node's id.
    pub node: NodeId,
    /// The address that the node's gossip listens on.
    pub addr: SocketAddr,
    /// The public key that verifies the node's facts. Without it, none of the node's facts are accepted.
    pub facts_key: Option<FactsKey>,
}

impl GossipPeer {
    /// The nodes of an intent.
    pub fn all_of(intent: &Intent) -> Vec<Self> {
        let peer = |node: &Node| Self {
            node: node.id,
            addr: SocketAddr::new(node.addr, node.gossip_port),
            facts_key: hex::decode(&node.facts_key),
        };
        intent.nodes.values().map(peer).collect()
    }
}
