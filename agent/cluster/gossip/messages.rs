//! What an exchange asks of the task that owns the node's state, and the data that two nodes send each other in an exchange.

use overlay_core::cluster::facts::{Delta, Version};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::hearsay::MemberIdentity;
use super::signing::FactsSignature;

/// What an exchange needs from the node's state. Each request contains the channel for the answer.
pub(super) enum ExchangeRequest {
    /// Returns the hashes of what this node knows.
    Digest(oneshot::Sender<StateDigest>),
    /// Compares the peer's digest with this node's, and returns what this node has where they differ.
    Compare(StateDigest, oneshot::Sender<Comparison>),
    /// Takes the peer's comparison. Returns this node's comparison of the same buckets, and the facts that the peer
    /// lacks.
    Offer(Comparison, oneshot::Sender<(Comparison, Offer)>),
    /// Merges the facts that the peer has sent. The answer comes when they are merged, so that the exchange does not
    /// end before it has taken effect.
    Merge(Offer, oneshot::Sender<()>),
}

/// Hashes of all that a node knows.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StateDigest {
    /// The hashes of the facts. Each owner belongs to one bucket, and each bucket has one hash.
    pub(super) buckets: Vec<u64>,
    /// The hash of the members that are not down.
    pub(super) members: u64,
}

/// What a node knows where its digest differs from the peer's.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Comparison {
    /// The buckets that differ, one bit each.
    pub(super) buckets: u64,
    /// The newest change that the node has of each owner in these buckets.
    pub(super) versions: Vec<Version>,
    /// The state of all members, if the hashes of the members differ.
    pub(super) members: Option<Vec<foca::Member<MemberIdentity>>>,
}

/// The facts that a node sends in an exchange.
#[derive(Debug, Clone, Default)]
pub(super) struct Offer {
    /// The facts that the peer lacks, with their owners' signatures.
    pub(super) deltas: Vec<(Delta, FactsSignature)>,
    /// Whether the node has the facts of all live nodes. After this offer, the peer then has them, too.
    pub(super) settled: bool,
}
