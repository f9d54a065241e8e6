//! What the programs know of the pairs of endpoints whose TCP may cross the LAN without VXLAN.

use crate::Address;

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// Array of [`super::Route`], by a hash of both addresses. Only the programs write it.
        DIRECT_ROUTES;
    }

    /// The number of slots. A pair whose slot another one holds stays in VXLAN.
    pub const DIRECT_ROUTES_SIZE: u32 = 4096;
}

/// For how many nanoseconds after a successful probe a node sends directly.
pub const LEASE: u64 = 1_000_000_000;

/// A connection is busy once it has sent so many bytes in a short time.
pub const BUSY: u64 = 64 << 10;

/// The hop limits of a segment that routes directly.
pub mod hop_limit {
    /// What the endpoint sends, and the other one gets. A segment with another limit stays in VXLAN.
    pub const USUAL: u8 = 64;
    /// What it has on the link. No router forwards it then, and it differs from the hosts' own TCP between the same addresses.
    pub const ON_LINK: u8 = 1;
}

shared! {
    /// A local endpoint, an endpoint of a peer, and the link between their nodes. MAC addresses are 16-bit words as the CPU reads
    /// them, in the order of a frame that this node sends.
    Pair: 80 {
        /// The local endpoint's address.
        local: Address = 0,
        /// The other endpoint's address.
        remote: Address = 16,
        /// The peer's VTEP.
        vtep: Address = 32,
        /// The VNI of both endpoints' network.
        vni: u32 = 48,
        /// The index of the device that leads to the peer.
        device: u32 = 52,
        /// The MAC addresses of both endpoints.
        endpoint_macs: [u16; 6] = 56,
        /// The MAC addresses of both nodes.
        node_macs: [u16; 6] = 68,
    }

    /// What the probes of a pair have shown. Times are in nanoseconds since the boot.
    Route: 128 {
        /// When this node last sent or accepted a probe of the pair, which so holds the slot.
        held: u64 = 0,
        /// When a probe of the peer last arrived.
        heard: u64 = 8,
        /// When all kinds of probes had last passed in both directions.
        proven: u64 = 16,
        /// When a segment last asked for a probe.
        asked: u64 = 24,
        /// The pair.
        pair: Pair = 32,
        /// Until when the pair's data stays in VXLAN, because the direct way has lost a connection's segments.
        barred_until: u64 = 112,
        /// For how long that is.
        bar: u64 = 120,
    }
}
