//! The addresses at which a node's WireGuard device may be reached. Nodes name some of them by themselves, so each is checked.

use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{Nat, ReservedAddress, Tunnel};

use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// The addresses that `own` tries for `peer`, the most promising first.
///
/// Two nodes with the same public address are behind one router, which often does not let them use that address. Otherwise the
/// private one comes last, because it most likely belongs to a stranger. A router that chooses a new port for each destination
/// may forward the tunnel's own port.
pub(super) fn candidates(intent: &Intent, own: &Node, peer: &Node, tunnel: &Tunnel) -> Vec<SocketAddr> {
    let Some(nat) = &tunnel.nat else { return vec![SocketAddr::new(peer.addr, tunnel.port)] };
    let at_own_port = |address: Option<IpAddr>| address.map(|address| SocketAddr::new(address, tunnel.port));
    let router = public_address(intent, peer);
    let private = at_own_port(nat.private);
    let forwarded = at_own_port(router).filter(|it| nat.public != Some(*it));
    let order = match own.nat() {
        _ if router.is_some() && router == public_address(intent, own) => [private, nat.public, forwarded],
        Some(_) => [nat.public, forwarded, private],
        None => [nat.public.or(forwarded), None, None],
    };
    order.into_iter().flatten().filter(|candidate| is_fit(intent, candidate.ip())).collect()
}

/// The address at which the outside sees a node. The leader cannot see that of a node on its own LAN, but they share it.
pub fn public_address(intent: &Intent, node: &Node) -> Option<IpAddr> {
    let Some(Nat { private, public }) = node.nat() else { return Some(node.addr) };
    let is_neighbour =
        |manager: &&Node| manager.is_translated() && private.is_some_and(|it| manager.has_on_link(it));
    public.map(|public| public.ip()).or_else(|| Some(intent.managers().find(is_neighbour)?.addr))
}

/// Whether nodes elsewhere can use the address from which the leader gets the packets of a node behind NAT. That of a LAN which the
/// two share is of no use to them. Any other address of the node's own has passed a router that translates nothing.
pub fn is_of_use_elsewhere(leader: &Node, node: &Node, found: IpAddr) -> bool {
    !(node.has_on_link(found) && leader.has_on_link(found))
}

/// Whether a host that joins counts as behind NAT if no connection from the manager arrives there. The manager sees it at `source`,
/// an address of its own. Home routers do that with IPv6: they translate nothing, and let nothing in (RFC 6092).
///
/// With IPv4 or on one link, it is rather a server whose ports are not open yet, and `doctor` names them.
pub fn may_be_behind_router(host: &Node, source: IpAddr, manager: IpAddr) -> bool {
    // A host has several addresses in one subnet. Another subnet tells nothing about the advertised address.
    let is_same_way = host.underlay.iter().any(|it| it.contains(&source) && it.contains(&host.addr));
    source.is_ipv6() && is_same_way && !host.has_on_link(manager)
}

/// Whether the tunnel's packets may be sent to an address.
pub(super) fn is_fit(intent: &Intent, address: IpAddr) -> bool {
    ReservedAddress::of(address).is_none()
        && !Nat::is_granted(address)
        && intent.networks.values().all(|network| network.subnet_of(address).is_none())
}
