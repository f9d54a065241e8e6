//! What the programs know of policies and of limits on bandwidth.
//!
//! A *guarded* device is one of a container that a policy selects, or that has a limit or an egress IP. Its connections are flows
//! of the scope [`crate::services::scope::GUARDED`]. The large maps are tries, which take no memory while they are empty.

use crate::Address;
use crate::services::FlowKey;

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    pinned_maps! {
        /// Array of one `u32`, which changes whenever connections must be judged again. It is 0 while no device is guarded.
        GENERATION;
        /// Index of a device (`u32`) to [`super::Guard`].
        GUARDS;
        /// Trie of [`super::SecurityIdentityKey`] to [`super::SecurityIdentity`]. Upgrades and rollbacks find the pin by this name.
        CLASSES;
        /// Trie of [`super::RuleKey`]. Its values (`u32`) mean nothing.
        RULES;
        /// Trie of [`super::NamedKey`] to [`super::Named`]. Whoever answers DNS queries writes it.
        NAMED;
        /// [`super::Guard::container`] to [`super::Limit`].
        LIMITS;
        /// [`super::Opening`] to a number of connections (`u64`). The agent removes what it has read. The entry for the device 0
        /// counts the [`CLIENT_OPENINGS`].
        OPENINGS;
    }

    /// Guarded devices.
    pub const GUARDS_SIZE: u32 = 8192;
    /// Entries of CLASSES, and of RULES. During a change, the former ones are there, too.
    pub const TRIE_SIZE: u32 = 1 << 21;
    /// Addresses that containers have looked up.
    pub const NAMED_SIZE: u32 = 1 << 18;
    /// Kinds of connections between two readings.
    pub const OPENINGS_SIZE: u32 = 8192;
    /// How many of them may have the address of a client that is no endpoint. Anybody can send from any number of addresses.
    pub const CLIENT_OPENINGS: u64 = 2048;
}

/// Who opens a connection. These are also indices of arrays.
pub mod direction {
    /// The guarded container.
    pub const OUT: u8 = 0;
    /// The other end.
    pub const IN: u8 = 1;
}

/// What becomes of a connection that no rule allows.
pub mod mode {
    /// It passes.
    pub const OPEN: u8 = 0;
    /// It passes, and is reported.
    pub const AUDIT: u8 = 1;
    /// It is dropped.
    pub const ENFORCE: u8 = 2;
}

/// Bits of [`crate::services::Flow::judged`] and [`Opening::judged`].
pub mod judged {
    /// The bit with the [`super::direction`].
    pub const DIRECTION: u8 = 1;
    /// The other end is an endpoint, which uses its own address.
    pub const ENDPOINT: u8 = 2;
    /// The other end is this host.
    pub const HOST: u8 = 4;
    /// The connection's first packet was not seen. It is not counted, and its verdict may be wrong.
    pub const GUESSED: u8 = 8;
    /// The container is the other end itself, as the backend of its own service. That was judged when the packet left.
    pub const OWN: u8 = 0x40;
    /// The bits with the verdict. They are 0 before the first one.
    pub const VERDICT: u8 = 0x30;
    /// A verdict: the connection passes.
    pub const ALLOWED: u8 = 0x10;
    /// A verdict: it passes only because its policies audit.
    pub const AUDITED: u8 = 0x20;
    /// A verdict: it is dropped.
    pub const DENIED: u8 = 0x30;
}

/// Values of [`crate::services::Flow::origin`]: what the frames have shown of another end that is no known endpoint.
pub mod origin {
    /// It is who its address says.
    pub const PLAIN: u8 = 0;
    /// Its packets have come from another device or namespace. So it is not this host, even if NAT has given it the host's address.
    pub const FORWARDED: u8 = 1;
    /// It is an endpoint of which gossip has not told yet.
    pub const UNKNOWN: u8 = 2;
}

/// In [`SecurityIdentityKey::vni`]: the host's addresses, as others use them after NAT. No network has this VNI.
pub const FORWARDED_VNI: u32 = 2;

/// The first port that Linux gives to clients by default (`ip_local_port_range`).
pub const FIRST_CLIENT_PORT: u16 = 32_768;

/// Further bits of [`Opening::judged`], which never has [`judged::GUESSED`]: how far the connections have come.
pub mod outcome {
    /// The bits.
    pub const BITS: u8 = 0x80 | super::judged::GUESSED;
    /// The server has answered. The programs of 0.2.0 count all connections so.
    pub const ANSWERED: u8 = 0;
    /// The first packet was seen.
    pub const OPENED: u8 = 0x80;
    /// An ICMP error has come back.
    pub const REFUSED: u8 = BITS;
}

/// A hash that stands for a set of policies, or of the other ends of rules. It is aligned like the words around it.
pub type Id = [u32; 2];

/// The other end of the rules for everybody.
pub const ANYBODY: Id = [0, 0];

/// The other end of the rules for a DNS name or a wildcard. The second word of a security identity is never 0.
#[inline(always)]
pub const fn id_of_name(name: u32) -> Id {
    [name, 0]
}

/// For how many seconds an address keeps its names at least, after a lookup or a new connection.
pub const NAME_LIFETIME: u32 = 3600;
/// The room in [`Named`].
pub const MAX_NAME_IDS: usize = 32;
/// The room for the names' text in [`Named`], in bytes.
pub const MAX_NAMES_LENGTH: usize = 512;

/// The bits of a [`RuleKey`] before the protocol.
pub const RULE_BITS: u32 = 8 * core::mem::offset_of!(RuleKey, protocol) as u32;
/// The bits of a [`SecurityIdentityKey`] before the address.
pub const SECURITY_IDENTITY_BITS: u32 = 8 * core::mem::offset_of!(SecurityIdentityKey, address) as u32;

shared! {
    /// A guarded device.
    Guard: 36 {
        /// The policies that select its container.
        policy_set: Id = 0,
        /// The set of security identities that their rules refer to.
        epoch: u32 = 8,
        /// The inode of the container's network namespace.
        container: u32 = 12,
        /// The VNI of its network, or 0 on a bridge.
        vni: u32 = 16,
        /// The index of the endpoint's host device whose share of the flow table the connections take.
        endpoint: u32 = 20,
        /// The [`mode`] of each [`direction`].
        modes: [u8; 2] = 24,
        /// 1 if its connections are followed and judged.
        is_watched: u8 = 26,
        /// 1 if the container is in LIMITS.
        is_limited: u8 = 27,
        /// The number of the [`crate::floating::EgressIp`] by which the container must leave, or 0.
        egress_ip: u32 = 28,
        /// 1 if its connections are counted in OPENINGS.
        is_recorded: u32 = 32,
    }

    /// An endpoint's address, or a subnet.
    SecurityIdentityKey: 24 {
        /// The epoch that the entry belongs to, as in [`Guard::epoch`].
        epoch: u32 = 0,
        /// The VNI of the endpoint's network, 0 for all that is no endpoint, or [`FORWARDED_VNI`].
        vni: u32 = 4,
        /// The address.
        address: Address = 8,
    }

    /// The other ends of rules that match an address.
    SecurityIdentity: 12 {
        /// Their hash.
        id: Id = 0,
        /// 1 for an address of this host.
        is_host: u16 = 8,
        /// 1 if packets for the address stay on this host: it is the host's own, or on the bridge of a container runtime.
        is_near: u16 = 10,
    }

    /// Connections that are allowed. The prefix may end before the protocol, or anywhere in the port.
    RuleKey: 20 {
        /// The policies that select the container, as in [`Guard::policy_set`].
        policy_set: Id = 0,
        /// A security identity, [`ANYBODY`], or [`id_of_name`].
        peer: Id = 8,
        /// Who opens the connections: a [`direction`].
        direction: u8 = 16,
        /// The IP protocol number. That of ICMP stands for both families.
        protocol: u8 = 17,
        /// The server's port, in network byte order.
        port: [u8; 2] = 18,
    }

    /// An address that a container has got from DNS.
    NamedKey: 20 {
        /// The inode of the container's network namespace.
        container: u32 = 0,
        /// The address.
        address: Address = 4,
    }

    /// The limits of a container, for each [`direction`] of its packets.
    Limit: 32 {
        /// In bits per second; 0 for none.
        rates: [u64; 2] = 0,
        /// When all bytes that were admitted are paid for, in nanoseconds since the host's boot.
        paid_until: [u64; 2] = 16,
    }

    /// Connections that are counted together.
    Opening: 24 {
        /// The index of the guarded device.
        device: u32 = 0,
        /// The other end. For a virtual address, it is the backend. Clients beyond [`map::CLIENT_OPENINGS`] have
        /// [`Address::NONE`].
        peer: Address = 4,
        /// The server's port, if the protocol has ports.
        port: u16 = 20,
        /// The IP protocol number. That of ICMP stands for both families.
        protocol: u8 = 22,
        /// The bits of [`judged`] and [`outcome`].
        judged: u8 = 23,
    }

    /// A frame for [`crate::program::ADOPT_FLOW`].
    OpenConnection: 64 {
        /// Zero. The kernel takes the start for an Ethernet header.
        header: [u8; 16] = 0,
        /// Who has opened the connection: a [`direction`].
        direction: u32 = 16,
        /// The key of its flow. Without a destination port, it stands for a UDP socket that has no fixed peer.
        key: FlowKey = 20,
    }
}

/// The names that have led a container to an address.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Named {
    /// Until when they allow new connections, in seconds since the host's boot. The agent writes times that lie decades ahead for the
    /// addresses that only it may close.
    pub expires: u32,
    /// The hashes of the names and of the wildcards that match them. A 0 ends the list.
    pub ids: [u32; MAX_NAME_IDS],
    /// The names, the latest first, with spaces between them and zeros behind. No program reads them.
    pub names: [u8; MAX_NAMES_LENGTH],
}

// SAFETY: `repr(C)`, `Copy`, without implicit padding, and any bytes are a valid value.
#[cfg(feature = "user")]
unsafe impl aya::Pod for Named {}
