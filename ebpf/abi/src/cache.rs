//! The cache of finished headers. All CPUs share one array of entries, and a hash of the packet's headers selects a bucket of them.

use crate::{Address, Mac};

/// The entries of a bucket.
pub const WAYS: u32 = 4;
/// The number of buckets. A connection has an entry for each direction.
pub const BUCKETS: u32 = 8192;

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// Array of `u64`, see [`super::word`]. It is pinned, so that an agent also reaches the programs of an earlier build.
        CACHE_STATE;
    }

    /// Array of [`super::CacheEntry`]. It is not pinned.
    pub const CACHE: &str = "CACHE";
    /// Per-CPU array with the programs' memory for the current packet. Its element begins with the numbers of hits and of misses (`u64`). It is not pinned.
    pub const SCRATCH: &str = "SCRATCH";

    /// The number of entries.
    pub const CACHE_SIZE: u32 = super::BUCKETS * super::WAYS;
    /// The words of CACHE_STATE.
    pub const CACHE_STATE_SIZE: u32 = super::word::FIRST_STORES + super::word::STORES;
}

/// Indexes in CACHE_STATE.
pub mod word {
    /// The count of changes. Adding 1 voids all entries, and adding [`super::Subject::CHANGE`] those of some subjects.
    pub const GENERATION: u32 = 0;
    /// While this is 0, all packets take the slow path.
    pub const ENTRIES: u32 = 1;
    /// The first of the counters of stored flows. They are in other cache lines than the generation.
    pub const FIRST_STORES: u32 = 8;
    /// The number of these counters. A flow's hash selects one.
    pub const STORES: u32 = 1024;
}

/// An address whose entries a change voids, by a hash. The [notes](crate::notes) have the generation of its latest change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject(pub u32);

impl Subject {
    /// The number of subjects.
    pub const COUNT: u32 = 4096;
    /// What the change of a subject adds to the generation.
    pub const CHANGE: u64 = 1 << 32;

    /// The subject of a MAC address.
    #[inline(always)]
    pub const fn from_mac([_, _, end @ ..]: Mac) -> Self {
        Self::from_end(u32::from_ne_bytes(end))
    }

    /// The subject of an IP address.
    #[inline(always)]
    pub const fn from_address(address: &Address) -> Self {
        Self::from_end(address.as_words()[3])
    }

    #[inline(always)]
    const fn from_end(last_bytes: u32) -> Self {
        Self(u32::from_be(last_bytes).wrapping_mul(0x9e37_79b9) >> (u32::BITS - Self::COUNT.ilog2()))
    }
}

/// Values of [`Decision::exit`].
pub mod exit {
    /// To the endpoint behind the host device [`super::Decision::target`].
    pub const ENDPOINT: u8 = 1;
    /// To the peer [`super::Decision::vtep`], with the VNI [`super::Decision::target`].
    pub const PEER: u8 = 2;
    /// To a client outside of the overlay.
    pub const OUTSIDE: u8 = 3;
}

/// Bits of [`Decision::changes`].
pub mod change {
    /// A MAC address changes.
    pub const LINK: u8 = 1;
    /// The source address or port changes.
    pub const SOURCE: u8 = 2;
    /// The destination address or port changes.
    pub const DESTINATION: u8 = 4;
}

/// The most flows that an entry can depend on. A connection between two guarded endpoints of one node, through a virtual address, has five.
pub const DEPENDENCIES: usize = 6;

/// In [`Dependency::index`]: the other bits are a slot of the flow table. Without it, they are an index in CACHE_STATE.
pub const OF_FLOW_SLOT: u32 = 1 << 31;
/// Beside [`OF_FLOW_SLOT`]: the packets belong to that flow, and renew it.
pub const RENEWS: u32 = 1 << 30;
/// Beside [`RENEWS`]: they come from the flow's server.
pub const AS_REPLY: u32 = 1 << 29;

shared! {
    /// All that the slow path may look at in a packet that the cache takes, apart from its size. Bytes of the packet are as the CPU
    /// reads them.
    CacheKey: 80 {
        /// The Ethernet header, behind two zeros.
        link: [u64; 2] = 0,
        /// Both IPv4 addresses, or a mixture of the lower halves of both IPv6 addresses.
        addresses: u64 = 16,
        /// Both ports, the protocol from bit 32 on, and the length of the outer headers from bit 40 on. The key of a
        /// [pair](CacheKey::widen) has the highest bit in place of the ports.
        transport: u64 = 24,
        /// The index of the device on which it has arrived, and from bit 32 on the VNI with which a peer has sent it.
        origin: u64 = 32,
        /// The VTEP of that peer, or zeros.
        peer: [u64; 2] = 40,
        /// The first 24 bytes of both IPv6 addresses, or zeros.
        prefixes: [u64; 3] = 56,
    }

    /// What the slow path has made of a packet.
    Decision: 128 {
        /// The Ethernet header, behind two zeros.
        link: [u64; 2] = 0,
        /// The source address.
        source: Address = 16,
        /// The destination address.
        destination: Address = 32,
        /// The peer's VTEP, if the packet leaves by [`exit::PEER`].
        vtep: Address = 48,
        /// The index of the host device for [`exit::ENDPOINT`], or the VNI for [`exit::PEER`].
        target: u32 = 64,
        /// The source port.
        source_port: u16 = 68,
        /// The destination port.
        destination_port: u16 = 70,
        /// The slot of the backend whose counters count the packet, or 0.
        backend: u16 = 72,
        /// The MTU of the path to the peer.
        mtu: u16 = 74,
        /// How the packet leaves: one of the values in [`exit`].
        exit: u8 = 76,
        /// What changes in the packet: the bits of [`change`].
        changes: u8 = 77,
        /// 1 if the packet stood for several on the wire. Some ways take only single packets.
        was_merged: u8 = 78,
        /// 1 if the slow path must see a packet in each period.
        is_brief: u8 = 79,
        /// The flows that the slow path has looked up.
        dependencies: [Dependency; DEPENDENCIES] = 80,
    }

    /// A number that changes when the result of a flow's lookup does: the stamp of a flow that was found, or else a counter of
    /// stored flows.
    Dependency: 8 {
        /// Where the number is, see [`OF_FLOW_SLOT`]. It is 0 behind the last dependency.
        index: u32 = 0,
        /// What it was.
        value: u32 = 4,
    }

    /// An entry.
    CacheEntry: 256 {
        /// A sequence lock, which is odd while a program writes the entry.
        version: u64 = 0,
        /// The latest generation in which it is known to hold.
        generation: u64 = 8,
        /// From when on a packet must renew its flows, in nanoseconds since the boot.
        renewal: u64 = 16,
        /// The packet as it has arrived.
        key: CacheKey = 24,
        /// The packet as it has left.
        decision: Decision = 104,
        /// Zeros, up to the end of a cache line.
        padding: [u64; 3] = 232,
    }
}

impl CacheKey {
    const OF_PAIR: u64 = 1 << 63;

    /// Makes it the key of all connections between its two addresses.
    #[inline(always)]
    pub const fn widen(&mut self) {
        self.transport = self.transport >> 32 << 32 | Self::OF_PAIR;
    }

    /// Whether it has been [widened](Self::widen).
    #[inline(always)]
    pub const fn is_of_pair(&self) -> bool {
        self.transport & Self::OF_PAIR != 0
    }

    /// A hash of the addresses, the ports, the device and the VNI.
    #[inline(always)]
    pub const fn hash(&self) -> u32 {
        const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
        let first = (self.addresses ^ self.addresses >> 29).wrapping_add(self.origin).wrapping_mul(FACTOR);
        ((first ^ first >> 32 ^ self.transport).wrapping_mul(FACTOR) >> 32) as u32
    }

    /// The source port and the destination port.
    #[inline(always)]
    pub const fn ports(&self) -> (u16, u16) {
        let ports = u32::from_be(self.transport as u32);
        ((ports >> 16) as u16, ports as u16)
    }

    /// The IP protocol number.
    #[inline(always)]
    pub const fn protocol(&self) -> u8 {
        (self.transport >> 32) as u8
    }
}
