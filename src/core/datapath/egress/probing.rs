//! Decides which TCP connections of an endpoint get another keepalive, and which are reset.
//!
//! Silence alone proves little: after a move, a router or a cloud may send the answers to a dead host for a minute, and the connections
//! go on afterwards. So a connection is reset early only if its partner answers on another one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The pause between two rounds. Linux answers a connection's keepalives at most twice a second (`tcp_invalid_ratelimit`).
pub const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A connection is reset after so many keepalives without an answer: if its partner answers others, and if not.
const MAX_MISSES_WHILE_OTHERS_PASS: u32 = 4;
const MAX_MISSES: u32 = 75;

/// What a connection gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A keepalive to the partner.
    Keepalive,
    /// A reset to the container.
    Reset,
}

/// The connections that were open at a change, by the ids of their sockets, until each has been answered or reset.
#[derive(Debug, Clone)]
pub struct Probing {
    /// When the change was, since the host's boot. `None` if no connection can go on.
    moved_at: Option<Duration>,
    /// How many more keepalives each may miss.
    waiting: BTreeMap<u64, u32>,
    answering: BTreeSet<IpAddr>,
    rounds_left: u32,
    may_reset: bool,
    /// Whether all connections with one address have the same partner.
    partners_are_hosts: bool,
}

impl Probing {
    /// For connections that the holder is to pick up. Unless the move `is_certain`, none is reset.
    pub fn of_moved(sockets: impl Iterator<Item = u64>, moved_at: Duration, is_certain: bool) -> Self {
        Self { may_reset: is_certain, ..Self::new(sockets, Some(moved_at), MAX_MISSES) }
    }

    /// For the connections of a backend's clients after a move. NAT gives many of these one address, so none is reset early.
    pub fn of_clients(sockets: impl Iterator<Item = u64>, moved_at: Duration, is_certain: bool) -> Self {
        Self { partners_are_hosts: false, ..Self::of_moved(sockets, moved_at, is_certain) }
    }

    /// For connections that cannot go on.
    pub fn of_ended(sockets: impl Iterator<Item = u64>) -> Self {
        Self::new(sockets, None, 0)
    }

    fn new(sockets: impl Iterator<Item = u64>, moved_at: Option<Duration>, misses: u32) -> Self {
        let waiting = sockets.map(|id| (id, misses)).collect();
        // A container may not show the state of a connection in each round.
        let rounds_left = misses + 5;
        Self {
            moved_at,
            waiting,
            answering: BTreeSet::new(),
            rounds_left,
            may_reset: true,
            partners_are_hosts: true,
        }
    }

    /// Begins a round, and returns whether one is needed.
    pub fn begin_round(&mut self) -> bool {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        self.rounds_left > 0 && !self.waiting.is_empty()
    }

    /// Whether the connection needs a step.
    pub fn awaits(&self, socket: u64) -> bool {
        self.waiting.contains_key(&socket)
    }

    /// The step for a connection whose last segment from `partner` has arrived at `heard_at`.
    ///
    /// One that is answered gets a last keepalive. Until a packet follows the first answer, the holder's kernel keeps a connection that it
    /// has picked up for only five minutes (`nf_conntrack_tcp_timeout_unacknowledged`).
    pub fn step(&mut self, socket: u64, partner: IpAddr, heard_at: Duration) -> Step {
        if self.moved_at.is_some_and(|moved_at| heard_at > moved_at) {
            self.waiting.remove(&socket);
            self.answering.insert(partner);
            return Step::Keepalive;
        }
        let misses_left = self.waiting.entry(socket).or_default();
        if self.partners_are_hosts && self.answering.contains(&partner) {
            *misses_left = MAX_MISSES_WHILE_OTHERS_PASS.min(*misses_left);
        }
        if *misses_left == 0 && self.may_reset {
            return Step::Reset;
        }
        *misses_left = misses_left.saturating_sub(1);
        Step::Keepalive
    }
}
