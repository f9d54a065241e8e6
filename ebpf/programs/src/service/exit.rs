//! Exits: floating addresses as the source of what containers send to the outside.
//!
//! The container's node sends such a packet to the holder, from the node-local address. There the endpoint is a *guest*, and gets
//! another node-local address, under which the host translates it like an endpoint of its own. The holder needs to know nothing of the
//! container or its network, so the first packet passes, and so do those after a failover.

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{HashMap, LruHashMap};
use aya_ebpf::programs::TcContext;
pub use overlay_abi::floating::VNI;
use overlay_abi::floating::map::{FLOATING_SIZE, GUESTS_SIZE};
use overlay_abi::floating::{Exit, Guest, UDP_KEEPALIVE_HOPS, exit_mac, exit_of};
use overlay_abi::node_local::{self, FIRST_GUEST};
use overlay_abi::{Address, DropReason, HOST_MAC, LocalEndpoint, Node};
use overlay_packet::{ip, vxlan};

use super::floating;
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{address, mss};
use crate::reply::gateway;
use crate::tunnel::{encap, host};
use crate::{maps, policy};

#[map]
static EXITS: HashMap<u32, Exit> = HashMap::pinned(FLOATING_SIZE, BPF_F_NO_PREALLOC);
#[map]
static GUESTS: LruHashMap<u32, Guest> = LruHashMap::pinned(GUESTS_SIZE, 0);

/// How many numbers a guest tries.
const TRIES: u32 = 3;

/// The number of the exit that an endpoint's packet must take, or 0. What is for this host or for another node takes none.
#[inline(always)]
pub fn of(ctx: &TcContext, packet: &PacketContext) -> u32 {
    let device = skb::metadata(ctx).ifindex;
    let exit = policy::exit(device);
    if exit == 0 || stays_inside(device, packet) { 0 } else { exit }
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

/// Sends an endpoint's packet to the holder of an exit.
#[inline(always)]
pub fn send(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint, exit: u32) -> Outcome {
    host::admit(ctx, packet, endpoint)?;
    let (node, holder) = (maps::node().ok_or(DropReason::NoNode)?, holder(exit, packet)?);
    if *holder == node.vtep {
        number_guest(packet, holder, skb::metadata(ctx).ifindex, exit)?;
        address::replace(ctx, packet)?;
        packet.headers.ethernet.source = exit_mac(exit);
        return host::hand_over(ctx, packet, skb::FOR_EXIT);
    }
    let mtu = maps::vtep(*holder).ok_or(DropReason::NoExit)?.mtu;
    let Some(passage) = encap::passage(ctx, packet.ip(), mtu) else {
        return gateway::reply_too_big(ctx, endpoint, packet.ip(), mtu);
    };
    mss::clamp(ctx, packet.ip(), mtu)?;
    address::replace(ctx, packet)?;
    let ethernet = &mut packet.headers.ethernet;
    (ethernet.destination, ethernet.source) = (HOST_MAC, exit_mac(exit));
    encap::send(ctx, packet, VNI, holder, passage).map(|()| Verdict::Redirect)
}

/// Handles a packet from a peer whose headers have been read: the host gets a guest's packet, and an endpoint gets its reply.
#[inline(always)]
pub fn receive(ctx: &TcContext, node: &Node, packet: &mut PacketContext, peer: &Address) -> Outcome {
    let ethernet = &packet.headers.ethernet;
    if let Some(exit) = exit_of(ethernet.destination) {
        check_reply(packet, peer, exit)?;
        return Ok(skb::redirect_to_endpoint(ctx, host::readdress(ctx, packet)?));
    }
    let exit = exit_of(ethernet.source).ok_or(DropReason::NoExit)?;
    let ifindex = check_guest(node, packet, peer, exit)?;
    address::find_upper_layer(ctx, packet)?;
    number_guest(packet, peer, ifindex, exit)?;
    address::replace(ctx, packet)?;
    packet.headers.write(ctx)?;
    skb::set_origin(ctx, skb::FOR_EXIT);
    Ok(Verdict::Pass)
}

/// Only the holder of an endpoint's own exit may send it packets in the name of the outside.
#[inline(never)]
fn check_reply(packet: &PacketContext, peer: &Address, exit: u32) -> Result<(), DropReason> {
    let device = node_local::ifindex(&packet.ip().destination()).ok_or(DropReason::UnknownDestination)?;
    if policy::exit(device) == exit && holder(exit, packet)? == peer {
        Ok(())
    } else {
        Err(DropReason::NoExit)
    }
}

/// Returns the index of the guest's device on its node.
#[inline(never)]
fn check_guest(node: &Node, packet: &PacketContext, peer: &Address, exit: u32) -> Result<u32, DropReason> {
    maps::vtep(*peer).ok_or(DropReason::UnknownVtep)?;
    if *holder(exit, packet)? != node.vtep {
        return Err(DropReason::NoExit);
    }
    let to = packet.ip().destination();
    if is_of_cluster(&to) || to.is_never_forwarded() {
        return Err(DropReason::NoEgress);
    }
    node_local::ifindex(&packet.ip().source()).ok_or(DropReason::SpoofedInner)
}

/// Whether the host sends this packet to a guest.
#[inline(always)]
pub fn is_for_guest(packet: &PacketContext) -> bool {
    node_local::ifindex(&packet.ip().destination()).is_some_and(|number| number >= FIRST_GUEST)
}

/// Gives such a packet the address that the guest has on its own node, and sends it there. It passes if that is this node.
#[inline(always)]
pub fn return_to_guest(ctx: &TcContext, node: &Node, packet: &mut PacketContext) -> Outcome {
    packet.set_arrival();
    address::find_upper_layer(ctx, packet)?;
    let guest = find_guest(packet)?;
    address::replace(ctx, packet)?;
    if guest.vtep == node.vtep {
        return Ok(Verdict::Pass);
    }
    let mtu = maps::vtep(guest.vtep).ok_or(DropReason::UnknownVtep)?.mtu;
    let passage = encap::passage(ctx, packet.ip(), mtu).ok_or(DropReason::TooBig)?;
    let ethernet = &mut packet.headers.ethernet;
    (ethernet.destination, ethernet.source) = (exit_mac(guest.exit), exit_mac(guest.exit));
    encap::send(ctx, packet, VNI, &guest.vtep, passage).map(|()| Verdict::Redirect)
}

/// Checks a guest's packet that leaves the host. Without the agent's rules, it would have another source.
#[inline(never)]
pub fn check_leaving(ctx: &TcContext, packet: &PacketContext) -> Result<(), DropReason> {
    skb::set_origin(ctx, 0);
    // A tunnel of the host forgets the device on which its content has come.
    let is_forwarded = skb::metadata(ctx).ingress_ifindex != 0;
    if !is_forwarded || floating::has(&packet.ip().source()) { Ok(()) } else { Err(DropReason::NoExit) }
}

/// Whether a guest's packet that leaves the host is an agent's keepalive for UDP. A partner on the holder's LAN must not get it.
#[inline(always)]
pub fn is_udp_keepalive(header: &ip::Header) -> bool {
    header.hop_limit() == UDP_KEEPALIVE_HOPS - 1
        && header.protocol() == ip::protocol::UDP
        && header.total_length() == header.length() + vxlan::UDP_LEN
}

/// Lets an exit lead to another node.
#[inline(always)]
pub fn set_holder(exit: u32, holder: &Address) {
    if let Some(exit) = EXITS.get_ptr_mut(exit) {
        // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
        unsafe { (*exit).holder = holder.copy_by_words() };
    }
}

#[inline(always)]
fn holder(exit: u32, packet: &PacketContext) -> Result<&'static Address, DropReason> {
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    let exit = unsafe { EXITS.get(exit) }.ok_or(DropReason::NoExit)?;
    let has_family = if packet.ip().is_v4() { exit.has_v4 } else { exit.has_v6 };
    if has_family == 0 { Err(DropReason::NoExit) } else { Ok(&exit.holder) }
}

#[inline(always)]
fn guest(number: u32) -> Option<&'static Guest> {
    // SAFETY: any bytes are a valid guest, and the entry that was just used is the last to be evicted.
    unsafe { GUESTS.get(number) }
}

/// Fills in the change of the destination.
#[inline(never)]
fn find_guest(packet: &mut PacketContext) -> Result<&'static Guest, DropReason> {
    let found = node_local::ifindex(&packet.ip().destination()).and_then(guest);
    let guest = found.ok_or(DropReason::UnknownDestination)?;
    let address = node_local::address(guest.ifindex, packet.ip().is_v4()).ok_or(DropReason::NoExit)?;
    packet.change = Change { end: End::Destination, address, port: 0 };
    Ok(guest)
}

/// Fills in the change of the source to the guest's address. A hash leads to its number, so a guest that was evicted gets it again.
#[inline(never)]
fn number_guest(
    packet: &mut PacketContext,
    vtep: &Address,
    ifindex: u32,
    exit: u32,
) -> Result<(), DropReason> {
    let wanted = Guest { vtep: vtep.copy_by_words(), ifindex, exit };
    let mix = |hash: u32, word: &u32| (hash ^ word).wrapping_mul(0x9e37_79b1).rotate_left(15);
    let hash = [ifindex, exit].iter().fold(vtep.as_words().iter().fold(0, mix), mix);
    for attempt in 0..TRIES {
        let number = FIRST_GUEST | hash.wrapping_add(attempt) & (FIRST_GUEST - 1);
        let found = guest(number).or_else(|| {
            let _ = GUESTS.insert(number, &wanted, BPF_NOEXIST.into());
            guest(number)
        });
        if found.is_some_and(|it| it.ifindex == ifindex && it.exit == exit && it.vtep == *vtep) {
            packet.change.end = End::Source;
            packet.change.address =
                node_local::address(number, packet.ip().is_v4()).ok_or(DropReason::NoExit)?;
            return Ok(());
        }
    }
    Err(DropReason::NoExit)
}
