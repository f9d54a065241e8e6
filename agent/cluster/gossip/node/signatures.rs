//! Signs this node's facts, and accepts the facts of other nodes only with their owner's signature.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{Delta, Version};

use super::Node;
use super::io::ReceiveError;
use crate::gossip::signing::{FactsKey, FactsSignature, Push, Sha256Digest};
use crate::identity::sha256;

/// How many owners of refused pushes are remembered at a time.
const MAX_UNKNOWN_OWNERS: usize = 1024;

impl Node {
    /// Signs all facts that this node announces now.
    pub(super) fn sign_facts(&mut self) {
        if let Some((version, statement)) = self.store.statement(self.me) {
            self.own_facts_digest = sha256(&statement);
            let signature = self.signer.sign(&self.own_facts_digest, Sha256Digest::default());
            self.signatures.insert(self.me, (version, signature));
        }
    }

    /// Signs a change of this node's facts.
    pub(super) fn signed_push(&self, delta: Delta) -> Push {
        Push::new(delta, self.own_facts_digest, &self.signer)
    }

    /// Merges a change that `sender` has pushed, if the change is the sender's own and its signature is valid. The
    /// signature is not verified again for a push that this node has merged before.
    pub(super) fn receive_push(&mut self, push: Push, sender: NodeId, from: SocketAddr, now: Duration) {
        let owner = push.delta.owner;
        if owner != sender {
            return self.refuse(ReceiveError::NotOwner, from, now);
        }
        let version = Version { owner, generation: push.delta.generation, watermark: push.delta.head };
        let is_known = self.signatures.get(&owner).is_some_and(|(known, _)| *known == version);
        if is_known && !self.store.is_news(&push.delta) {
            return self.counters.pushes_received += 1;
        }
        let Some(key) = self.facts_key(owner) else {
            if self.unknown_owners.len() < MAX_UNKNOWN_OWNERS {
                self.unknown_owners.insert(owner);
            }
            return self.counters.refused_unknown_owner += 1;
        };
        let Some(signature) = push.verify(&key) else {
            return self.refuse(ReceiveError::NotOwner, from, now);
        };
        self.counters.pushes_received += 1;
        self.store_signature(version, signature);
        self.merge(push.delta, now);
    }

    /// Merges an owner's facts that an exchange has delivered, if the owner signed exactly the facts that result from
    /// it.
    ///
    /// If this node has a gap in the owner's changes, it may be unable to compute the result. Then it ignores the
    /// facts, and gets them by a pull or by the next exchange.
    pub(super) fn receive_relayed(&mut self, delta: Delta, signature: FactsSignature, now: Duration) {
        let owner = delta.owner;
        let Some(key) = self.facts_key(owner) else { return };
        if !self.store.is_news(&delta) {
            return;
        }
        match self.store.statement_after(&delta) {
            Some((version, statement))
                if version.watermark == delta.to && signature.is_valid_for(&sha256(&statement), &key) =>
            {
                self.store_signature(version, signature);
                self.merge(delta, now);
            }
            None if self.store.gaps().any(|gap| gap.owner == owner) => {}
            _ => self.refuse_relayed(owner, now),
        }
    }

    /// The owner's signature to send along with a delta. `None` if this node has none for the facts after the delta.
    pub(super) fn signature_for(&self, delta: &Delta) -> Option<FactsSignature> {
        let version = Version { owner: delta.owner, generation: delta.generation, watermark: delta.to };
        let (known, signature) = self.signatures.get(&delta.owner)?;
        (*known == version && delta.head == delta.to).then_some(*signature)
    }

    /// Removes and returns the owners of refused pushes that the intent lists by now.
    pub(super) fn take_owners_now_known(&mut self) -> Vec<NodeId> {
        let intent = &self.intent;
        self.unknown_owners.extract_if(.., |owner| intent.contains_key(owner)).collect()
    }

    fn facts_key(&self, owner: NodeId) -> Option<FactsKey> {
        self.intent.get(&owner)?.facts_key
    }

    /// Forgets the signatures of owners whose facts were forgotten.
    pub(super) fn forget_signatures(&mut self) {
        let store = &self.store;
        self.signatures.retain(|owner, _| store.version(*owner).is_some());
    }

    /// Stores a signature, unless there is one for newer facts of the same owner.
    fn store_signature(&mut self, version: Version, signature: FactsSignature) {
        let rank = |version: &Version| (version.generation, version.watermark);
        let known = self.signatures.get(&version.owner);
        if known.is_none_or(|(known, _)| rank(known) < rank(&version)) {
            self.signatures.insert(version.owner, (version, signature));
        }
    }
}
