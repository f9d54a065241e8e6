//! What the programs know of floating addresses.

use overlay_packet::{echo, ethernet};

use crate::{Address, HOST_MAC, Mac};

/// Names and sizes of the maps.
pub mod map {
    use crate::pinned::{Pinned, pinned_maps};

    // EXITS has the egress IPs, and GUESTS their clients. Upgrades and rollbacks find the pins by these names.
    pinned_maps! {
        /// [`crate::VtepKey`] with a floating address to [`super::Floating`].
        FLOATING;
        /// The number of an egress IP (`u32`) to [`super::EgressIp`].
        EXITS;
        /// A number from [`crate::node_local::FIRST_EGRESS_CLIENT`] on (`u32`) to [`super::EgressClient`]. The programs write it (LRU).
        GUESTS;
    }

    /// Trie from [`super::CandidateKey`] to [`super::Candidate`]. It is not pinned.
    pub const CANDIDATES: &str = "CANDIDATES";

    /// The number of egress IPs, times that of nodes.
    pub const CANDIDATES_SIZE: u32 = 1 << 17;
    /// IP addresses. During a change, the former ones are there, too.
    pub const FLOATING_SIZE: u32 = 64;
    /// Endpoints of all nodes that leave through this one.
    pub const GUESTS_SIZE: u32 = 8192;
}

/// The VNI of what nodes send each other about egress IPs. No network has it.
pub const VNI: u32 = 1;

/// The source of the packets that a node relays to the holder. No egress IP has the number 0. The packet with which an agent introduces a
/// client to another node has it as its destination, too.
pub const RELAY_MAC: Mac = egress_mac(0);

/// The hop limit of the empty datagram with which an agent lets the holder pick up a UDP flow. It passes the holder, but no router.
pub const UDP_KEEPALIVE_HOPS: u8 = 2;

/// The MAC address that stands for the egress IP with this number. A packet on its way out is from this address to
/// [`crate::HOST_MAC`]. One on its way back has it at both ends, because the VXLAN device drops what comes from its own address.
#[inline(always)]
pub const fn egress_mac(egress_ip: u32) -> Mac {
    let [a, b, c, d] = egress_ip.to_be_bytes();
    [0x02, 0x6e, a, b, c, d]
}

/// The number of the egress IP that has this MAC address.
#[inline(always)]
pub const fn egress_ip_of(mac: Mac) -> Option<u32> {
    match mac {
        [0x02, 0x6e, a, b, c, d] => Some(u32::from_be_bytes([a, b, c, d])),
        _ => None,
    }
}

/// The notice by which a node tells another one's data path that it holds an egress IP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Takeover {
    /// The number of the egress IP.
    pub egress_ip: u32,
    /// The term of the sender's claim.
    pub term: u64,
}

impl Takeover {
    /// The length of its frame.
    pub const LEN: usize = ethernet::LEN + 8;

    /// The frame: from the egress IP's MAC address, with the ethertype of echoes.
    pub fn frame(self) -> [u8; Self::LEN] {
        let mut frame = [0; Self::LEN];
        frame[..6].copy_from_slice(&HOST_MAC);
        frame[6..12].copy_from_slice(&egress_mac(self.egress_ip));
        frame[12..14].copy_from_slice(&echo::ETHERTYPE.to_be_bytes());
        frame[14..].copy_from_slice(&self.term.to_be_bytes());
        frame
    }

    /// Reads a frame. Returns `None` if it is anything else.
    #[inline(always)]
    pub fn read(frame: &[u8; Self::LEN]) -> Option<Self> {
        let [_, _, _, _, _, _, a, b, c, d, e, f, high, low, term @ ..] = *frame;
        if u16::from_be_bytes([high, low]) != echo::ETHERTYPE {
            return None;
        }
        Some(Self { egress_ip: egress_ip_of([a, b, c, d, e, f])?, term: u64::from_be_bytes(term) })
    }
}

impl CandidateKey {
    /// Its length as a prefix.
    pub const BITS: u32 = 8 * size_of::<Self>() as u32;
}

shared! {
    /// An egress IP, and a peer that may come to hold it.
    CandidateKey: 20 {
        /// The number of the egress IP.
        egress_ip: u32 = 0,
        /// The peer's VTEP.
        vtep: Address = 4,
    }

    /// What such a peer takes over.
    Candidate: 40 {
        /// The egress IP for IPv4, or [`Address::NONE`].
        ip4: Address = 0,
        /// The egress IP for IPv6, or [`Address::NONE`].
        ip6: Address = 16,
        /// The term of the latest claim that this node knows. The programs raise it when they follow the peer.
        term: u64 = 32,
    }

    /// One IP address of a floating address.
    Floating: 32 {
        /// The VTEP of the node that has it, which may be this one. With BGP, it is [`Address::NONE`].
        holder: Address = 0,
        /// The index of the device on which this node answers ARP or Neighbour Discovery for it, or 0.
        device: u32 = 16,
        /// That device's MAC address.
        mac: Mac = 20,
        /// The programs write the MAC address of another machine here that announces the address. Then they no longer answer.
        rival: Mac = 26,
    }

    /// A floating address as the source of what containers send to the outside.
    EgressIp: 20 {
        /// The VTEP of the node that has it, which may be this one.
        holder: Address = 0,
        /// 1 if it has an IPv4 address.
        has_v4: u16 = 16,
        /// 1 if it has an IPv6 address.
        has_v6: u16 = 18,
    }

    /// An endpoint that leaves through an egress IP of this node.
    EgressClient: 24 {
        /// The VTEP of its node.
        vtep: Address = 0,
        /// The index of its host device there.
        ifindex: u32 = 16,
        /// The number of the egress IP.
        egress_ip: u32 = 20,
    }
}
