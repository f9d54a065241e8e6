//! What the programs know of banned clients.

use crate::Address;

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// Trie of [`super::BanKey`] to [`super::Ban`]. Of the entries that match a client, the longest prefix ends last.
        BANS;
    }

    /// Per-CPU hash map of [`super::BanDropKey`] to a number of packets (`u64`). It is not pinned.
    pub const BAN_DROPS: &str = "BAN_DROPS";

    /// Banned prefixes. While a list is replaced, the former ones are there, too.
    pub const BANS_SIZE: u32 = 1 << 21;
    /// Pairs of a service and a ban that has dropped its packets.
    pub const BAN_DROPS_SIZE: u32 = 4096;
}

/// Bits of [`BanKey::kind`].
pub mod kind {
    /// The prefix is from a list. Single bans change more often, and have entries of their own.
    pub const LIST: u32 = 1;
    /// The prefix is of IPv4, so that no prefix of IPv6 matches its clients.
    pub const V4: u32 = 2;
}

/// The bits of a [`BanKey`] before the address.
pub const BAN_BITS: u32 = 8 * core::mem::offset_of!(BanKey, client) as u32;

shared! {
    /// A banned prefix.
    BanKey: 28 {
        /// The start of the id of the service for which it is banned, or zeros for all services.
        service: [u8; 8] = 0,
        /// The bits of [`kind`].
        kind: u32 = 8,
        /// The prefix.
        client: Address = 12,
    }

    /// The ban of a prefix.
    Ban: 8 {
        /// The number by which the agent knows it. It is never 0.
        id: u32 = 0,
        /// When it ends, in seconds since the host's boot.
        until: u32 = 4,
    }

    /// A service and the ban that has dropped its packets.
    BanDropKey: 8 {
        /// The slot of the service.
        service: u32 = 0,
        /// As in [`Ban::id`].
        ban: u32 = 4,
    }
}
