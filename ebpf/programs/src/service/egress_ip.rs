//! Egress IPs: floating addresses as the source of what containers send to the outside.
//!
//! The container's node sends such a packet to the holder, from the node-local address. There the endpoint is an *egress client*, and gets
//! another node-local address, under which the host translates it like an endpoint of its own. The holder needs to know nothing of the
//! container or its network, so the first packet passes, and so do those after a failover.

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{HashMap, LruHashMap};
use aya_ebpf::programs::TcContext;
pub use overlay_abi::floating::VNI;
use overlay_abi::floating::map::{FLOATING_SIZE, GUESTS_SIZE};
use overlay_abi::floating::{EgressClient, EgressIp, UDP_KEEPALIVE_HOPS, egress_ip_of, egress_mac};
use overlay_abi::node_local::{self, FIRST_EGRESS_CLIENT};
use overlay_abi::{Address, DropReason, HOST_MAC, KEEPS_PORT, LocalEndpoint, Node};
use overlay_packet::{ip, vxlan};

use super::{floating, outbound};
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{address, mss};
use crate::reply::gateway;
use crate::shared::{self, Shared, field};
use crate::tunnel::{encap, host};
use crate::{maps, policy};

#[map]
static EXITS: HashMap<u32, EgressIp> = HashMap::pinned(FLOATING_SIZE, BPF_F_NO_PREALLOC);
#[map]
static GUESTS: LruHashMap<u32, EgressClient> = LruHashMap::pinned(GUESTS_SIZE, 0);

/// How many numbers an egress client tries.
const TRIES: u32 = 3;

/// The number of the egress IP that an endpoint's packet must take, or 0. What is for this host or for another node takes none.
#[inline(always)]
pub fn of(ctx: &TcContext, packet: &PacketContext) -> u32 {
    let device = skb::metadata(ctx).ifindex;
    let egress_ip = policy::egress_ip(device);
    if egress_ip == 0 || stays_inside(device, packet) { 0 } else { egress_ip }
}

#[inline(never)]
fn stays_inside(device: u32, packet: &PacketContext) -> bool {
    let to = packet.ip().destination();
    is_of_cluster(&to) || policy::is_near(device, &to)
}

#[inline(always)]
fn is_of_cluster(address: &Address) -> bool {
    host::is_metadata(address) || floating::has(address) || maps::vtep(*address).is_some()
}

/// Sends an endpoint's packet to the holder of an egress IP.
#[inline(always)]
pub fn send(
    ctx: &TcContext,
    packet: &mut PacketContext,
    endpoint: &LocalEndpoint,
    egress_ip: u32,
) -> Outcome {
    host::admit(ctx, packet, endpoint)?;
    let (node, holder) = (maps::node().ok_or(DropReason::NoNode)?, &holder(egress_ip, packet)?.get());
    if *holder == node.vtep {
        number_client(packet, holder, skb::metadata(ctx).ifindex, egress_ip)?;
        address::replace(ctx, packet)?;
        packet.headers.ethernet.source = egress_mac(egress_ip);
        keep_published_port(ctx, packet);
        return host::hand_over(ctx, packet, skb::FOR_EGRESS_IP);
    }
    let mtu = maps::vtep(*holder).ok_or(DropReason::NoExit)?.mtu;
    let Some(passage) = encap::passage(ctx, packet.ip(), mtu) else {
        return gateway::reply_too_big(ctx, endpoint, packet.ip(), mtu);
    };
    mss::clamp(ctx, packet.ip(), mtu)?;
    address::replace(ctx, packet)?;
    let ethernet = &mut packet.headers.ethernet;
    (ethernet.destination, ethernet.source) = (HOST_MAC, egress_mac(egress_ip));
    encap::send(ctx, packet, VNI, holder, passage).map(|()| Verdict::Redirect)
}

/// Handles a packet from a peer whose headers have been read: the host gets an egress client's packet, and an endpoint gets its reply.
#[inline(always)]
pub fn receive(ctx: &TcContext, node: &Node, packet: &mut PacketContext, peer: &Address) -> Outcome {
    let ethernet = &packet.headers.ethernet;
    if let Some(egress_ip) = egress_ip_of(ethernet.destination) {
        check_reply(packet, peer, egress_ip)?;
        return Ok(skb::redirect_to_endpoint(ctx, host::readdress(ctx, packet)?));
    }
    let egress_ip = egress_ip_of(ethernet.source).ok_or(DropReason::NoExit)?;
    let ifindex = check_client(node, packet, peer, egress_ip)?;
    address::find_upper_layer(ctx, packet)?;
    number_client(packet, peer, ifindex, egress_ip)?;
    address::replace(ctx, packet)?;
    keep_published_port(ctx, packet);
    packet.headers.write(ctx)?;
    skb::set_origin(ctx, skb::FOR_EGRESS_IP);
    Ok(Verdict::Pass)
}

#[inline(always)]
fn keep_published_port(ctx: &TcContext, packet: &mut PacketContext) {
    if outbound::leaves_from_published_port(ctx, packet) {
        packet.headers.ethernet.source[0] = KEEPS_PORT;
    }
}

/// Checks that a reply from the outside comes through the holder of the endpoint's own egress IP.
#[inline(never)]
fn check_reply(packet: &PacketContext, peer: &Address, egress_ip: u32) -> Result<(), DropReason> {
    let device = node_local::ifindex(&packet.ip().destination()).ok_or(DropReason::UnknownDestination)?;
    if policy::egress_ip(device) == egress_ip && holder(egress_ip, packet)?.equals(peer) {
        Ok(())
    } else {
        Err(DropReason::NoExit)
    }
}

/// Returns the index of the egress client's device on its node.
#[inline(never)]
fn check_client(
    node: &Node,
    packet: &PacketContext,
    peer: &Address,
    egress_ip: u32,
) -> Result<u32, DropReason> {
    maps::vtep(*peer).ok_or(DropReason::UnknownVtep)?;
    if !holder(egress_ip, packet)?.equals(&node.vtep) {
        return Err(DropReason::NoExit);
    }
    let to = packet.ip().destination();
    if is_of_cluster(&to) || to.is_never_forwarded() {
        return Err(DropReason::NoEgress);
    }
    node_local::ifindex(&packet.ip().source()).ok_or(DropReason::SpoofedInner)
}

/// Whether the host sends this packet to an egress client.
#[inline(always)]
pub fn is_for_client(packet: &PacketContext) -> bool {
    node_local::ifindex(&packet.ip().destination()).is_some_and(|number| number >= FIRST_EGRESS_CLIENT)
}

/// Gives such a packet the address that the egress client has on its own node, and sends it there. It passes if that is this node.
#[inline(always)]
pub fn return_to_client(ctx: &TcContext, node: &Node, packet: &mut PacketContext) -> Outcome {
    packet.set_arrival();
    address::find_upper_layer(ctx, packet)?;
    let client = find_client(packet).ok_or(DropReason::UnknownDestination)?;
    address_client(packet, client)?;
    address::replace(ctx, packet)?;
    if client.vtep == node.vtep {
        return Ok(Verdict::Pass);
    }
    let mtu = maps::vtep(client.vtep).ok_or(DropReason::UnknownVtep)?.mtu;
    let passage = encap::passage(ctx, packet.ip(), mtu).ok_or(DropReason::TooBig)?;
    let ethernet = &mut packet.headers.ethernet;
    (ethernet.destination, ethernet.source) = (egress_mac(client.egress_ip), egress_mac(client.egress_ip));
    encap::send(ctx, packet, VNI, &client.vtep, passage).map(|()| Verdict::Redirect)
}

/// Checks an egress client's packet that leaves the host. Without the agent's rules, it would have another source.
#[inline(never)]
pub fn check_leaving(ctx: &TcContext, packet: &PacketContext) -> Result<(), DropReason> {
    skb::set_origin(ctx, 0);
    // A tunnel of the host forgets the device on which its content has come.
    let is_forwarded = skb::metadata(ctx).ingress_ifindex != 0;
    if !is_forwarded || floating::has(&packet.ip().source()) { Ok(()) } else { Err(DropReason::NoExit) }
}

/// Whether an egress client's packet that leaves the host is an agent's keepalive for UDP. A partner on the holder's LAN must not get it.
#[inline(always)]
pub fn is_udp_keepalive(header: &ip::Header) -> bool {
    header.hop_limit() == UDP_KEEPALIVE_HOPS - 1
        && header.protocol() == ip::protocol::UDP
        && header.total_length() == header.length() + vxlan::UDP_LEN
}

/// Lets an egress IP lead to another node.
#[inline(always)]
pub fn set_holder(egress_ip: u32, holder: &Address) {
    if let Some(egress_ip) = shared::entry(&EXITS, &egress_ip) {
        field!(egress_ip.holder).copy_from(holder);
    }
}

#[inline(always)]
fn holder(egress_ip: u32, packet: &PacketContext) -> Result<&'static Shared<Address>, DropReason> {
    let egress_ip = shared::entry(&EXITS, &egress_ip).ok_or(DropReason::NoExit)?;
    let has_family =
        if packet.ip().is_v4() { field!(egress_ip.has_v4).get() } else { field!(egress_ip.has_v6).get() };
    if has_family == 0 { Err(DropReason::NoExit) } else { Ok(field!(egress_ip.holder)) }
}

#[inline(always)]
fn client(number: u32) -> Option<&'static EgressClient> {
    // SAFETY: any bytes are a valid egress client, and the entry that was just used is the last to be evicted.
    unsafe { GUESTS.get(number) }
}

#[inline(never)]
fn find_client(packet: &PacketContext) -> Option<&'static EgressClient> {
    node_local::ifindex(&packet.ip().destination()).and_then(client)
}

/// Fills in the change of the destination.
#[inline(never)]
fn address_client(packet: &mut PacketContext, client: &EgressClient) -> Result<(), DropReason> {
    let address = node_local::address(client.ifindex, packet.ip().is_v4()).ok_or(DropReason::NoExit)?;
    packet.change = Change { end: End::Destination, address, port: 0 };
    Ok(())
}

/// Fills in the change of the source to the egress client's address. A hash leads to its number, so an egress client that was
/// evicted gets it again.
#[inline(never)]
fn number_client(
    packet: &mut PacketContext,
    vtep: &Address,
    ifindex: u32,
    egress_ip: u32,
) -> Result<(), DropReason> {
    let wanted = EgressClient { vtep: vtep.copy_by_words(), ifindex, egress_ip };
    let mix = |hash: u32, word: &u32| (hash ^ word).wrapping_mul(0x9e37_79b1).rotate_left(15);
    let hash = [ifindex, egress_ip].iter().fold(vtep.as_words().iter().fold(0, mix), mix);
    for attempt in 0..TRIES {
        let number = FIRST_EGRESS_CLIENT | hash.wrapping_add(attempt) & (FIRST_EGRESS_CLIENT - 1);
        let found = client(number).or_else(|| {
            let _ = GUESTS.insert(number, &wanted, BPF_NOEXIST.into());
            client(number)
        });
        if found.is_some_and(|it| it.ifindex == ifindex && it.egress_ip == egress_ip && it.vtep == *vtep) {
            packet.change.end = End::Source;
            packet.change.address =
                node_local::address(number, packet.ip().is_v4()).ok_or(DropReason::NoExit)?;
            return Ok(());
        }
    }
    Err(DropReason::NoExit)
}
