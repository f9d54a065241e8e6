//! The numbers of the nodes. TCP goes through the tunnel with IPv6 addresses that begin with the number of their node, and
//! WireGuard takes each number from one peer alone. So a number proves the sender, as a node's address does for VXLAN.
//!
//! A number is a hash of the node's address, so the nodes need not agree on anything. Two nodes with the same number use neither,
//! and stay with VXLAN.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Net};
use overlay_api::model::NodeId;

use super::Device;
use crate::cluster::intent::Intent;

/// The length of the prefix that `ff` and a number make.
const PREFIX_LENGTH: u8 = 36;

/// The number of the node with this address. It has 28 bits. The BPF programs compute the same.
pub fn number(address: IpAddr) -> u32 {
    let bits = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    };
    let mix = |hash: u32, shift| (hash.rotate_left(15) ^ (bits >> shift) as u32).wrapping_mul(0x9e37_79b1);
    [96_u32, 64, 32, 0].into_iter().fold(0, mix) >> 4
}

/// The addresses that begin with the number of the node with this address.
pub fn prefix(address: IpAddr) -> IpNet {
    let bits = (0xff << 28 | u128::from(number(address))) << (128 - PREFIX_LENGTH);
    Ipv6Net::new_assert(Ipv6Addr::from_bits(bits), PREFIX_LENGTH).into()
}

/// The addresses of the peers of the node `me` that may use their numbers, by these.
pub(super) fn usable(intent: &Intent, me: NodeId) -> BTreeMap<u32, IpAddr> {
    let mut owners = BTreeMap::new();
    for node in intent.nodes.values() {
        let owner = owners.entry(number(node.addr)).or_insert(Some(node.addr));
        owner.take_if(|address| *address != node.addr);
    }
    let own = intent.nodes.get(&me).and_then(|own| owners.remove(&number(own.addr)).flatten());
    owners.into_iter().filter_map(|(number, owner)| Some((number, own.and(owner)?))).collect()
}

/// The peers with which the node `me` can exchange translated packets, by their numbers: those whose number `device` has.
pub fn translating(intent: &Intent, me: NodeId, device: &Device) -> BTreeMap<u32, IpAddr> {
    let usable = usable(intent, me);
    let has_number = |allowed: &[IpNet], address: IpAddr| {
        usable.get(&number(address)) == Some(&address) && allowed.contains(&prefix(address))
    };
    let addresses = device.peers.values().filter_map(|peer| {
        peer.allowed.iter().map(IpNet::addr).find(|address| has_number(&peer.allowed, *address))
    });
    addresses.map(|address| (number(address), address)).collect()
}
