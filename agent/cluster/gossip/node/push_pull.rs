//! Push and pull: sends the changes of this node's facts, and asks other owners for changes that are missing here.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{Delta, Pull};

use super::{Node, PULL_INTERVAL, Timer};
use crate::gossip::wire::{MAX_DELTA, Payload};

/// How long after a push it is repeated, since datagrams can get lost. With 1 % loss, one of 1,000 nodes misses the first two
/// copies of every tenth change. The last copy outlasts a short outage.
pub(in crate::gossip) const REPEAT_AFTER: [Duration; 3] =
    [Duration::from_millis(30), Duration::from_millis(70), Duration::from_millis(180)];
/// How long a push takes, including its repetitions.
pub(in crate::gossip) const PUSH_DURATION: Duration = Duration::from_millis(200);
/// A push of more datagrams than this is not repeated. An advert is sent instead.
const MAX_REPEATED: usize = 4;
/// A change that takes more datagrams than this is not pushed. An advert is sent instead, and each pull gets at most
/// this many datagrams.
const MAX_BURST: usize = 32;
/// How long a node waits before it asks for missing changes. They may still arrive, if they are part of the same burst.
const PULL_DELAY: Duration = Duration::from_millis(3);
/// After this many pulls without success, the node starts an exchange with the owner.
const PULLS_BEFORE_SYNC: u32 = 3;

impl Node {
    /// Merges an owner's change, whose signature was verified. If changes are missing before it, this schedules a pull.
    pub(super) fn merge(&mut self, delta: Delta, now: Duration) {
        if delta.owner == self.me && delta.generation > self.generation {
            tracing::error!(
                known = delta.generation,
                mine = self.generation,
                "other nodes know a later boot of this node and refuse its facts; \
                 hint: its generation went back, or two nodes have the same id"
            );
        }
        let owner = delta.owner;
        self.membership.hearsay.has_booted(owner, delta.generation);
        let outcome = self.store.merge(delta);
        if outcome.changed && self.up.contains_key(&owner) {
            self.changed_owners.insert(owner);
        } else if outcome.changed {
            self.snapshot_outdated = true;
            self.facts_arrived(owner, now);
        }
        if outcome.pull.is_some() {
            self.schedule_pull(now + PULL_DELAY);
        }
    }

    /// Pushes all changes since the last push.
    pub(super) fn push_changes(&mut self, now: Duration) {
        self.push_scheduled = false;
        let head = self.store.head();
        let mut payloads = self.own_payloads(self.pushed_head, head);
        self.pushed_head = head;
        if payloads.len() > MAX_BURST || payloads.is_empty() {
            payloads = self.own_payloads(head, head);
        }
        self.push(None, payloads, now);
    }

    /// Encodes this node's changes after `from` and up to `to`. If both are the number of the last change, the result
    /// is an *advert*: one payload that contains this number, but no change. Its receivers pull what they lack.
    pub(super) fn own_payloads(&self, from: u64, to: u64) -> Vec<Vec<u8>> {
        let chunks = self.store.own_chunks(from, to, MAX_DELTA);
        chunks.into_iter().map(|delta| Payload::Push(self.signed_push(delta)).encode()).collect()
    }

    /// Sends this node's changes to one member, or to all if `to` is `None`, and schedules the repetitions.
    pub(super) fn push(&mut self, to: Option<NodeId>, payloads: Vec<Vec<u8>>, now: Duration) {
        self.send_all(to, &payloads);
        let head = self.store.head();
        let repeated = if payloads.len() <= MAX_REPEATED { payloads } else { self.own_payloads(head, head) };
        let payloads: Arc<[_]> = repeated.into();
        for after in REPEAT_AFTER {
            self.timers.set(now + after, Timer::RepeatPush { to, payloads: payloads.clone() });
        }
    }

    /// Asks each live owner for the changes that are missing here.
    pub(super) fn pull(&mut self, now: Duration) {
        self.pull_scheduled = false;
        let up = &self.up;
        let gaps: BTreeMap<NodeId, Pull> = self
            .store
            .gaps()
            .filter(|pull| up.contains_key(&pull.owner))
            .map(|pull| (pull.owner, pull))
            .collect();
        self.pull_attempts.retain(|owner, (from, _)| gaps.get(owner).is_some_and(|pull| pull.from == *from));
        for (owner, pull) in gaps {
            let (_, attempts) = self.pull_attempts.entry(owner).or_insert((pull.from, 0));
            *attempts += 1;
            if *attempts > PULLS_BEFORE_SYNC + 1 {
                // The exchange with this owner is running. Its end resets the attempts.
                continue;
            }
            if *attempts > PULLS_BEFORE_SYNC {
                self.sync_with(owner);
            } else {
                self.counters.pulls_sent += 1;
                self.send(self.up[&owner].addr, &Payload::Pull(pull).encode());
            }
            self.schedule_pull(now + PULL_INTERVAL);
        }
    }

    /// Sets the timer for the next pull, unless it is set already.
    pub(super) fn schedule_pull(&mut self, at: Duration) {
        if !std::mem::replace(&mut self.pull_scheduled, true) {
            self.timers.set(at, Timer::Pull);
        }
    }

    /// Sends the changes of this node's facts that another node has asked for.
    pub(super) fn answer_pull(&mut self, pull: Pull, from: SocketAddr) {
        if pull.owner != self.me || pull.generation != self.generation {
            return;
        }
        self.counters.pulls_answered += 1;
        for payload in self.own_payloads(pull.from, pull.to).into_iter().take(MAX_BURST) {
            self.send(from, &payload);
        }
    }
}
