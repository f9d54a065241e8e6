//! Decides with whom the node exchanges facts, and what it sends in each step of an exchange. `exchange` describes the
//! steps.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{differing_buckets, fnv1a};
use rand::seq::IteratorRandom as _;

use super::io::{Input, Output};
use super::{Node, Timer};
use crate::gossip::config::GossipPeer;
use crate::gossip::messages::{Comparison, ExchangeRequest, Offer, StateDigest};

/// How often the node starts exchanges until it is synced.
const FIRST_SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// How many exchanges it starts at a time until then.
const FIRST_SYNC_FANOUT: usize = 3;

impl Node {
    /// Starts some exchanges, unless the node is synced.
    pub(super) fn first_sync(&mut self, now: Duration) {
        if self.synced {
            return;
        }
        // The best peers are live members whose own facts are missing here.
        let mut candidates = self.missing();
        candidates.retain(|node| self.up.contains_key(node));
        if candidates.is_empty() {
            candidates = self.intent.keys().copied().collect();
        }
        let chosen = candidates.into_iter().sample(&mut self.rng, FIRST_SYNC_FANOUT);
        chosen.into_iter().for_each(|peer| self.sync_with(peer));
        self.timers.set(now + FIRST_SYNC_INTERVAL, Timer::FirstSync);
    }

    /// Starts an exchange with this node, unless one is running.
    pub(super) fn sync_with(&mut self, node: NodeId) {
        // A member that the intent does not list, or no longer lists, gets no facts.
        let Some(listed) = self.intent.get(&node) else { return };
        if self.syncing.insert(node) {
            let addr = self.up.get(&node).map_or(listed.addr, |member| member.addr);
            self.outputs.push(Output::StartExchange(GossipPeer { addr, ..listed.clone() }));
        }
    }

    /// Handles a request of a running exchange. It does no harm if the exchange has ended and nobody waits for the
    /// answer.
    pub(in crate::gossip) fn handle_exchange(
        &mut self,
        request: ExchangeRequest,
        now: Duration,
    ) -> Vec<Output> {
        match request {
            ExchangeRequest::Digest(reply) => drop(reply.send(self.digest())),
            ExchangeRequest::Compare(theirs, reply) => drop(reply.send(self.compare(&theirs))),
            ExchangeRequest::Offer(theirs, reply) => {
                drop(reply.send(self.offer(&theirs)));
                return self.handle(Input::Members(theirs.members.unwrap_or_default()), now);
            }
            ExchangeRequest::Merge(offer, done) => {
                let outputs = self.handle(Input::Merge(offer), now);
                let _ = done.send(());
                return outputs;
            }
        }
        Vec::new()
    }

    /// The hashes with which an exchange starts.
    pub(in crate::gossip) fn digest(&self) -> StateDigest {
        let members = postcard::to_stdvec(&self.membership.active_members()).unwrap_or_default();
        StateDigest { buckets: self.store.digest(&self.shown_nodes()), members: fnv1a(&members) }
    }

    /// Compares a peer's hashes with this node's, and returns what this node has where they differ.
    pub(in crate::gossip) fn compare(&self, theirs: &StateDigest) -> Comparison {
        let mine = self.digest();
        let buckets = differing_buckets(&mine.buckets, &theirs.buckets);
        let versions = self.store.versions(buckets, &self.shown_nodes());
        let members = (mine.members != theirs.members).then(|| self.membership.member_states());
        Comparison { buckets, versions, members }
    }

    /// Answers a peer's comparison with the same comparison of this node's state, and with the facts that the peer
    /// lacks.
    pub(in crate::gossip) fn offer(&self, theirs: &Comparison) -> (Comparison, Offer) {
        let alive = self.shown_nodes();
        let versions = self.store.versions(theirs.buckets, &alive);
        let members = theirs.members.is_some().then(|| self.membership.member_states());
        let deltas = self.store.deltas(theirs.buckets, &theirs.versions, &alive).into_iter();
        // The peer would refuse facts without a matching signature of their owner.
        let deltas = deltas.filter_map(|delta| Some((self.signature_for(&delta)?, delta)));
        let deltas = deltas.map(|(signature, delta)| (delta, signature)).collect();
        let offer = Offer { deltas, settled: self.synced && self.settled };
        (Comparison { buckets: theirs.buckets, versions, members }, offer)
    }

    /// The nodes that the intent lists, but whose facts this node lacks. A node that has announced nothing yet does not
    /// count if this node is settled and has had an exchange with it.
    pub(super) fn missing(&self) -> BTreeSet<NodeId> {
        let was_asked = |node: &NodeId| self.settled && self.synced_with.contains(node);
        let has_no_facts = |node: &NodeId| was_asked(node) && self.store.version(*node).is_none();
        let is_missing = |node: &&NodeId| !self.store.has_complete_facts(**node) && !has_no_facts(node);
        self.intent.keys().filter(is_missing).copied().collect()
    }

    /// Whether a live member that the intent lists has announced nothing yet.
    pub(super) fn has_silent_member(&self) -> bool {
        self.up.keys().any(|node| self.intent.contains_key(node) && self.store.version(*node).is_none())
    }

    /// Updates whether the node is synced and settled; see [`Snapshot::synced`](crate::gossip::Snapshot::synced). It
    /// does not become synced while the facts of a live member are missing.
    pub(super) fn update_synced(&mut self, missing: &BTreeSet<NodeId>) {
        let is_complete = missing.is_empty() || self.got_everything || self.settled;
        self.synced |= is_complete && !missing.iter().any(|node| self.up.contains_key(node));
        self.settled |= self.synced && missing.is_empty();
    }
}
