//! What goes into the node's state machine, what comes out of it, and why it refuses something.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{NodeFact, OwnEndpoints};
use overlay_core::cluster::reachability::Liveness;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::gossip::config::GossipPeer;
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::keys::Keys;
use crate::gossip::messages::{ExchangeRequest, Offer};
use crate::gossip::seal::OpenError;
use crate::gossip::snapshot::Snapshot;

/// A message to the task that owns the node's state.
pub(in crate::gossip) enum Command {
    /// Passes this on to the node.
    Input(Input),
    /// Returns whether a datagram of this node has arrived since that time. If not, it is asked for one.
    Ping(NodeId, Instant, oneshot::Sender<bool>),
    /// A request from an exchange that is running.
    Exchange(ExchangeRequest),
}

/// An event that the driver passes to the node.
pub(in crate::gossip) enum Input {
    /// A datagram, and the address that it came from.
    Datagram(Vec<u8>, SocketAddr),
    /// All facts of this node.
    Announce(Box<NodeFact>, OwnEndpoints),
    /// This node's agent stops, but its data path keeps running. The agent will be back within this time.
    Leave(Duration),
    /// Whether the other nodes' data paths answer.
    Liveness(BTreeMap<NodeId, Liveness>),
    /// Asks this node for a datagram.
    Ping(NodeId),
    /// The nodes that the intent lists.
    Peers(Vec<GossipPeer>),
    /// The cluster's gossip keys.
    Keys(Keys),
    /// The facts that the peer of an exchange has sent.
    Merge(Offer),
    /// The member states that the peer of an exchange has sent.
    Members(Vec<foca::Member<MemberIdentity>>),
    /// An exchange that [`Output::StartExchange`] asked for has ended, and whether it succeeded.
    ExchangeEnded(NodeId, bool),
    /// An exchange that another node started has succeeded.
    ExchangeServed,
    /// The time that [`Node::next_wake`](super::Node::next_wake) returned has come.
    Wake,
}

/// An action that the node asks the driver to take.
#[derive(Debug)]
pub(in crate::gossip) enum Output {
    /// Send a datagram.
    Send { to: SocketAddr, datagram: Arc<[u8]> },
    /// Start an exchange with this peer.
    StartExchange(GossipPeer),
    /// Publish this snapshot.
    Publish(Arc<Snapshot>),
}

/// Why the node refuses something that another node sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum ReceiveError {
    /// The datagram could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The datagram could be opened, but its payload makes no sense.
    #[error("a member sealed it, but its payload cannot be decoded")]
    Malformed,
    /// The datagram contains facts of another node than its sender, or the sender's signature is not valid.
    #[error("it contains facts that are not its sender's, or that the sender did not sign")]
    NotOwner,
    /// An exchange delivered facts without a valid signature of their owner.
    #[error("an exchange brought facts that their owner did not sign")]
    RelayedForgery,
}
