//! Follows which members are up, and contacts the nodes that are not.

use std::ops::Range;
use std::time::Duration;

use foca::OwnedNotification;
use overlay_api::model::NodeId;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::{Node, PULL_INTERVAL, Timer};
use crate::gossip::config::GossipPeer;
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::wire::Payload;

/// How many absent nodes are contacted at a time.
const REJOIN_FANOUT: usize = 3;
/// How long after a member came up this node starts an exchange with it, in milliseconds. If several members come up in
/// this time, only the first one gets an exchange.
const SYNC_AFTER_UP_MS: Range<u64> = 100..300;
/// About so many of all nodes do that. The others rely on adverts.
const SYNCS_AFTER_UP: usize = 8;
/// How long a failed member still counts as alive, unless it has asked for more.
const MIN_HOLD: Duration = Duration::from_secs(1);

impl Node {
    /// Sets the nodes that the intent lists.
    pub(super) fn set_intent(&mut self, peers: Vec<GossipPeer>) {
        self.intent = peers.into_iter().map(|peer| (peer.node, peer)).collect();
        self.intent.remove(&self.me);
        self.heard_at.retain(|node, _| self.intent.contains_key(node));
        self.verdicts.retain(|node| self.intent.contains_key(node));
        self.synced_with.retain(|node| self.intent.contains_key(node));
        self.membership.set_cluster_size(self.intent.len() + 1);
        self.membership.hearsay.set_listed(self.intent.keys().copied().chain([self.me]).collect());
        self.opener.set_members(self.intent.values().map(|peer| (peer.node, peer.facts_key)).collect());
        self.snapshot_outdated = true;
        for node in self.take_owners_now_known() {
            self.sync_with(node);
        }
    }

    /// Asks a few nodes that the intent lists, but that are not live members, to let this node join. So a node finds
    /// its way back by itself if it knows no member yet, or if all others have declared it down.
    pub(super) fn contact_absent_nodes(&mut self) {
        let absent = self.intent.iter().filter(|(node, _)| !self.up.contains_key(node));
        let chosen = absent.map(|(node, peer)| (*node, peer.addr)).sample(&mut self.rng, REJOIN_FANOUT);
        for (node, addr) in chosen {
            self.membership.join_via(node, addr);
        }
    }

    /// Asks a node for a datagram. Every release answers a request to join, also that of a member.
    pub(super) fn ping(&mut self, node: NodeId) {
        if let Some(peer) = self.intent.get(&node) {
            self.membership.join_via(node, peer.addr);
        }
    }

    /// When the latest datagram of a node arrived.
    pub(in crate::gossip) fn heard_at(&self, node: NodeId) -> Option<Duration> {
        self.heard_at.get(&node).copied()
    }

    /// Does what the SWIM library has asked for. The notifications come first, because handling them can cause further
    /// packets and timers.
    pub(super) fn drain_membership(&mut self, now: Duration) {
        while let Some(notification) = self.membership.pending.to_notify() {
            match notification {
                OwnedNotification::MemberUp(member) => self.member_up(&member, now),
                OwnedNotification::Rename(_, member) if self.membership.active(member.node()).is_some() => {
                    self.member_up(&member, now);
                }
                OwnedNotification::MemberDown(member) => self.member_down(&member, now),
                OwnedNotification::Rejoin(_) => self.contact_absent_nodes(),
                _ => {}
            }
        }
        while let Some((to, packet)) = self.membership.next_packet() {
            self.send(to.addr, &Payload::Swim(&packet).encode());
        }
        while let Some((after, timer)) = self.membership.next_timer() {
            self.timers.set(now + after, Timer::Swim(timer));
        }
    }

    pub(super) fn member_up(&mut self, member: &MemberIdentity, now: Duration) {
        let node = member.node();
        // A member that has only refuted somebody's verdict has missed nothing of this node.
        let former = self.up.insert(node, member.clone());
        if former.is_some_and(|it| (it.generation, it.addr) == (member.generation, member.addr)) {
            return;
        }
        tracing::info!(%node, addr = %member.addr, generation = member.generation, "member is up");
        self.held_until.remove(&node);
        self.on_probation.remove(&node);
        self.snapshot_outdated = true;
        let head = self.store.head();
        if head > 0 {
            let advert = self.own_payloads(head, head);
            self.push(Some(node), advert, now);
        }
        let is_chosen = self.rng.random_range(0..self.up.len()) < SYNCS_AFTER_UP;
        if is_chosen && !std::mem::replace(&mut self.sync_after_up_scheduled, true) {
            self.set_random_timer(now, SYNC_AFTER_UP_MS, Timer::SyncWith(node));
        }
        // This node may already know that it lacks changes of the member, but could not ask for them while the member
        // was down.
        self.schedule_pull(now + PULL_INTERVAL);
    }

    pub(super) fn member_down(&mut self, member: &MemberIdentity, now: Duration) {
        let node = member.node();
        if self.up.remove(&node).is_some() {
            tracing::info!(%node, "member is down");
            self.snapshot_outdated = true;
            self.hold(node, self.store.restart_hold(node).unwrap_or_default().max(MIN_HOLD), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::samples::{keys, node, peer, signer};

    #[test]
    fn the_exchanges_with_a_removed_node_are_forgotten() {
        let addr = "192.0.2.1:7946".parse().unwrap();
        let mut own =
            Node::new(&MemberIdentity::new(node(1), addr, 1), keys(), signer(node(1)), Default::default());
        own.synced_with.extend([node(2), node(3)]);
        own.set_intent(vec![peer(node(2), addr)]);
        assert_eq!(own.synced_with, [node(2)].into());
    }
}
