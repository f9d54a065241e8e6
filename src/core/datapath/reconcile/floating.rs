//! What the kernel should have for floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use crate::addresses::ExitId;

/// A card of the host, in whose subnet an address is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lan {
    /// The card's index.
    pub device: u32,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// Whether it has a link.
    pub is_up: bool,
}

/// What the data path knows of one IP address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FloatingEntry {
    /// The VTEP of the node that has it.
    pub holder: Option<IpAddr>,
    /// The index and the MAC address of the card on which this node answers for it.
    pub answers_on: Option<(u32, [u8; 6])>,
    /// Another machine that has announced it since. Then this node no longer answers.
    pub rival: Option<[u8; 6]>,
}

/// What the data path knows of an exit that a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitEntry {
    /// The VTEP of that node.
    pub holder: IpAddr,
    /// Whether it has an IPv4 address, and an IPv6 address.
    pub families: [bool; 2],
}

/// The entries, and the kernel's routes and multicast groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredFloating {
    /// The IP addresses that this node serves.
    pub entries: BTreeMap<IpAddr, FloatingEntry>,
    /// The exits that have a holder.
    pub exits: BTreeMap<ExitId, ExitEntry>,
    /// The IP addresses of the exits that this node may come to have. Its rules are there before.
    pub sources: BTreeMap<IpAddr, ExitId>,
    /// The IP addresses that the host's BGP daemon should announce.
    pub for_bgp: BTreeSet<IpAddr>,
    /// The groups in which solicitations arrive, with the indexes of their cards.
    pub groups: BTreeSet<(u32, Ipv6Addr)>,
}

/// The group to which the solicitations for an address go (RFC 4291, section 2.7.1).
pub const fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}
