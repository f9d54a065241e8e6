//! What the kernel should have for floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use overlay_api::model::NodeId;

use crate::addresses::{EgressIpId, is_candidate};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// A card of the host, in whose subnet an address is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lan {
    /// The card's index.
    pub device: u32,
    /// The host's address there, with the length of the subnet's prefix.
    pub net: ipnet::IpNet,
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

/// What the data path knows of an egress IP that a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EgressIpEntry {
    /// The VTEP of that node.
    pub holder: IpAddr,
    /// Whether it has an IPv4 address, and an IPv6 address.
    pub families: [bool; 2],
    /// The term of the holder's claim.
    pub term: u64,
}

/// What the holder of an egress IP tells the data path of a node whose agent is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notice {
    /// The egress IP that the sender holds.
    pub egress_ip: EgressIpId,
    /// The term of the holder's claim.
    pub term: u64,
}

/// What the data path knows of another node that may come to hold an egress IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CandidateEntry {
    /// The IP addresses that its [`Notice`] moves.
    pub ips: BTreeSet<IpAddr>,
    /// The term of the latest claim that is known. A notice with an earlier one is ignored.
    pub term: u64,
}

/// The candidates, by the egress IP and their VTEP.
pub type Candidates = BTreeMap<(EgressIpId, IpAddr), CandidateEntry>;

/// The entries, and the kernel's routes and multicast groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredFloating {
    /// The IP addresses that this node serves.
    pub entries: BTreeMap<IpAddr, FloatingEntry>,
    /// The egress IPs that have a holder.
    pub egress_ips: BTreeMap<EgressIpId, EgressIpEntry>,
    /// The egress IPs that this node may come to have. Its rules are there before.
    pub sources: BTreeMap<IpAddr, EgressIpId>,
    /// The IP addresses that the host's BGP daemon should announce.
    pub for_bgp: BTreeSet<IpAddr>,
    /// The groups in which solicitations arrive, with the indexes of their cards.
    pub groups: BTreeSet<(u32, Ipv6Addr)>,
}

impl DesiredFloating {
    /// The IP addresses that this node, which has this VTEP, translates its egress clients to, each with the term of its claim.
    pub fn held_by(&self, vtep: IpAddr) -> BTreeMap<IpAddr, u64> {
        let term =
            |egress_ip| self.egress_ips.get(egress_ip).filter(|it| it.holder == vtep).map(|it| it.term);
        self.sources.iter().filter_map(|(ip, egress_ip)| Some((*ip, term(egress_ip)?))).collect()
    }

    /// What the node with this VTEP must tell, each with the VTEP of the receiver.
    pub fn notices(&self, vtep: IpAddr, intent: &Intent, view: &View) -> Vec<(IpAddr, Notice)> {
        let mut notices = Vec::new();
        for (egress_ip, entry) in self.egress_ips.iter().filter(|(_, entry)| entry.holder == vtep) {
            let unattended = intent.nodes.values().filter(|node| view.is_unattended(node.id));
            notices.extend(
                unattended.map(|node| (node.addr, Notice { egress_ip: *egress_ip, term: entry.term })),
            );
        }
        notices
    }

    /// The nodes whose notices the node `me` follows.
    pub fn candidates(&self, intent: &Intent, me: NodeId) -> Candidates {
        let mut all = Candidates::new();
        for address in intent.floating.values() {
            let egress_ip = EgressIpId::of(address);
            let Some(EgressIpEntry { term, .. }) = self.egress_ips.get(&egress_ip) else { continue };
            let entry = CandidateEntry { ips: address.ips.clone(), term: *term };
            let nodes = intent.nodes.values().filter(|node| node.id != me && is_candidate(address, node));
            all.extend(nodes.map(|node| ((egress_ip, node.addr), entry.clone())));
        }
        all
    }

    /// Whether the data path, which has these candidates, has followed a later claim.
    pub fn is_behind(&self, observed: &Candidates) -> bool {
        observed.iter().any(|((egress_ip, _), candidate)| {
            self.egress_ips.get(egress_ip).is_some_and(|known| known.term < candidate.term)
        })
    }
}

/// The group to which the solicitations for an address go (RFC 4291, section 2.7.1).
pub const fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}
