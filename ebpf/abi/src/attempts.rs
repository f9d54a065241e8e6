//! What becomes of attempts to open a TCP connection. As with [`crate::events`], none of these maps is pinned.
//!
//! The programs put each SYN into a table, and write its answer beside it. The agent reads the table every second.

use crate::{Address, DropReason};

/// Names and sizes of the maps.
pub mod map {
    /// Array of [`super::Attempt`]. It has one part for each [`super::Way::part`], so a flood in one leaves the others alone.
    pub const ATTEMPTS: &str = "ATTEMPTS";
    /// Per-CPU hash map of [`super::Account`] to [`super::Answers`]. The agent removes what it has read.
    pub const ANSWERS: &str = "ANSWERS";
    /// Per-CPU hash map of [`super::EndpointDropKey`] to a number of packets (`u64`). The agent removes what it has read.
    pub const ENDPOINT_DROPS: &str = "ENDPOINT_DROPS";

    /// A part of the table has two to the power of this many slots.
    pub const PART_BITS: u32 = 11;
    /// The slots of all parts.
    pub const ATTEMPTS_SIZE: u32 = 3 << PART_BITS;
    /// The entries of each hash map.
    pub const ACCOUNTS_SIZE: u32 = 4096;
}

/// An attempt without an answer after so many microseconds is unanswered. Clients repeat their SYN after one second (RFC 6298).
pub const PATIENCE: u32 = 2_000_000;

/// Where an attempt is seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Way {
    /// It enters an endpoint, from another one.
    Served = 1,
    /// It enters an endpoint, from a client of a published port or from the host.
    Published,
    /// It leaves an endpoint, for another one or for a virtual address.
    Inside,
    /// It leaves an endpoint, for the host or the outside.
    Outside,
    /// It arrives at a published port. The node may not see the reply, so the client's next packet stands for it.
    Ingress,
}

impl Way {
    /// All ways.
    pub const ALL: [Self; 5] = [Self::Served, Self::Published, Self::Inside, Self::Outside, Self::Ingress];

    /// The part of the table for the way with this number. An answer shows the part, but not the way.
    #[inline(always)]
    pub const fn part(number: u8) -> u32 {
        (number as u32).saturating_sub(1) / 2
    }
}

/// Values of [`Attempt::state`].
pub mod state {
    /// It has no answer yet.
    pub const WAITING: u8 = 1;
    /// The server has accepted it.
    pub const ANSWERED: u8 = 2;
    /// It was reset, even if the reset is held back.
    pub const REFUSED: u8 = 3;
    /// An endpoint has got the answer, and has repeated its SYN all the same.
    pub const IGNORED: u8 = 4;
}

/// Bits of [`Attempt::marks`].
pub mod mark {
    /// The SYN has few options or none, came again too soon, or has the ports of the one before. No operating system sends it so.
    pub const CRAFTED: u8 = 1;
    /// The client has repeated it. Except in the client's own endpoint, that counts only before the answer.
    pub const REPEATED: u8 = 2;
}

shared! {
    /// What tells an attempt from others.
    Ends: 40 {
        /// The client's address.
        client: Address = 0,
        /// The address that it asks.
        server: Address = 16,
        /// The client's port.
        client_port: u16 = 32,
        /// The port that it asks.
        server_port: u16 = 34,
        /// The index of the endpoint's host device, or the published port for [`Way::Ingress`].
        at: u32 = 36,
    }

    /// An attempt to open a connection.
    Attempt: 64 {
        /// When its first SYN was seen, in nanoseconds since the host's boot.
        began: u64 = 0,
        /// Its addresses and ports.
        ends: Ends = 8,
        /// The sequence number of its SYN.
        sequence: u32 = 48,
        /// The microseconds until it got its state; [`PATIENCE`] while it waits.
        took: u32 = 52,
        /// The slot of the backend that this node has selected, or 0.
        backend: u16 = 56,
        /// The number of a [`Way`]; 0 in a slot that was never used.
        way: u8 = 58,
        /// One of the values in [`state`].
        state: u8 = 59,
        /// The bits of [`mark`].
        marks: u8 = 60,
        /// Zero.
        padding: [u8; 3] = 61,
    }

    /// Whose attempts are counted.
    Account: 8 {
        /// The index of the endpoint's host device, or the published port, as in [`Ends::at`].
        at: u32 = 0,
        /// The number of a [`Way`].
        way: u32 = 4,
    }

    /// The attempts that got an answer in time. Their slots in the table are free at once, so only these numbers are complete.
    Answers: 24 {
        /// Those that were accepted.
        answered: u64 = 0,
        /// The time that these took together, in microseconds.
        micros: u64 = 8,
        /// Those that were reset.
        refused: u64 = 16,
    }

    /// An endpoint, and the reason why its packets were dropped.
    EndpointDropKey: 8 {
        /// The index of its host device.
        ifindex: u32 = 0,
        /// The number of a [`DropReason`].
        reason: u32 = 4,
    }
}

impl EndpointDropKey {
    /// The key of an endpoint's packets that are dropped for this reason.
    #[inline(always)]
    pub const fn new(ifindex: u32, reason: DropReason) -> Self {
        Self { ifindex, reason: reason as u32 }
    }
}
