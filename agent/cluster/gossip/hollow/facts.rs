//! Pushes the hollow members' facts, and answers pulls and exchanges from their shared copy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{Delta, Pull, Version, differing_buckets, fnv1a};

use super::crowd::{Crowd, Hollow, Timer};
use crate::gossip::messages::{Comparison, ExchangeRequest, Offer, StateDigest};
use crate::gossip::node::push_pull::REPEAT_AFTER;
use crate::gossip::signing::{FactsSignature, Push, Sha256Digest};
use crate::gossip::wire::{MAX_DELTA, Payload};
use crate::identity::sha256;

impl Hollow {
    fn digest(&self) -> Sha256Digest {
        self.store
            .statement(self.identity.node())
            .map(|(_, statement)| sha256(&statement))
            .unwrap_or_default()
    }

    fn payloads(&self, from: u64, to: u64) -> Arc<[Vec<u8>]> {
        let (chunks, digest) = (self.store.own_chunks(from, to, MAX_DELTA), self.digest());
        chunks
            .into_iter()
            .map(|delta| Payload::Push(Push::new(delta, digest, &self.signer)).encode())
            .collect()
    }
}

impl Crowd {
    /// Pushes the changes of a member's facts. One that has just started sends adverts.
    pub(super) fn announce(&mut self, node: NodeId) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let Some(delta) = member.store.announce_shared(&member.fact, member.endpoints.clone()) else {
            return;
        };
        let payloads = member.payloads(if delta.from == 0 { delta.to } else { delta.from }, delta.to);
        let signature = member.signer.sign(&member.digest(), Sha256Digest::default());
        self.merge(delta, signature);
        for delay in [Duration::ZERO].into_iter().chain(REPEAT_AFTER) {
            self.timers.set(self.started.elapsed() + delay, Timer::Push(node, Arc::clone(&payloads)));
        }
    }

    pub(super) fn push(&mut self, node: NodeId, payloads: &[Vec<u8>]) {
        let Some(member) = self.members.get_mut(&node) else { return };
        payloads
            .iter()
            .for_each(|payload| member.send(payload, self.agents.values().map(|agent| agent.addr)));
    }

    pub(super) fn answer_pull(&mut self, pull: Pull, from: SocketAddr) {
        let Some(member) = self.members.get_mut(&pull.owner) else { return };
        member.payloads(pull.from, pull.to).iter().for_each(|payload| member.send(payload, [from]));
    }

    pub(super) fn receive_push(&mut self, push: Push) {
        let key = self.agents.get(&push.delta.owner).and_then(|agent| agent.facts_key);
        if self.facts.is_news(&push.delta)
            && let Some(signature) = key.and_then(|key| push.verify(&key))
        {
            self.merge(push.delta, signature);
        }
    }

    fn merge(&mut self, delta: Delta, signature: FactsSignature) {
        self.signatures.insert(delta.owner, (version_after(&delta), signature));
        self.facts.merge(delta);
    }

    pub(super) fn exchange(&mut self, request: ExchangeRequest) {
        match request {
            ExchangeRequest::Digest(reply) => drop(reply.send(self.digest())),
            ExchangeRequest::Compare(theirs, reply) => {
                let own = self.digest();
                let buckets = differing_buckets(&own.buckets, &theirs.buckets);
                drop(reply.send(self.comparison(buckets, own.members != theirs.members)));
            }
            ExchangeRequest::Offer(theirs, reply) => {
                let signed = |delta: Delta| {
                    let (version, signature) = self.signatures.get(&delta.owner)?;
                    (*version == version_after(&delta) && delta.to == delta.head)
                        .then_some((delta, *signature))
                };
                let deltas = self.facts.deltas(theirs.buckets, &theirs.versions, &self.shown());
                let offer = Offer { deltas: deltas.into_iter().filter_map(signed).collect(), settled: true };
                drop(reply.send((self.comparison(theirs.buckets, theirs.members.is_some()), offer)));
            }
            ExchangeRequest::Merge(offer, done) => {
                offer.deltas.into_iter().for_each(|(delta, signature)| self.merge(delta, signature));
                let _ = done.send(());
            }
        }
    }

    fn digest(&self) -> StateDigest {
        let members = postcard::to_stdvec(&Vec::from_iter(self.swim.active().map(foca::Member::id)))
            .unwrap_or_default();
        StateDigest { buckets: self.facts.digest(&self.shown()), members: fnv1a(&members) }
    }

    fn comparison(&self, buckets: u64, with_members: bool) -> Comparison {
        let members = with_members.then(|| self.swim.states.values().cloned().collect());
        Comparison { buckets, versions: self.facts.versions(buckets, &self.shown()), members }
    }
}

const fn version_after(delta: &Delta) -> Version {
    Version { owner: delta.owner, generation: delta.generation, watermark: delta.head }
}
