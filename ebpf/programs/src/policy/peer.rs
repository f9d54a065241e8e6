//! Tells who the other end of a connection is. An address alone proves nothing: clients outside may have that of an endpoint, and
//! NAT gives others that of the host. So each packet's frame may correct what its flow has assumed.

use overlay_abi::policies::{Guard, direction, judged, mode, origin};
use overlay_abi::services::{Flow, FlowKey, scope};
use overlay_abi::{Address, Mac, gateway_mac};
use overlay_packet::ethernet;

use super::{FORWARDED, with_guard};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::state::{flow_table, groups};

/// A result of [`identify_peer`] beside the values of [`origin`]: the other end is an endpoint, and uses its own address.
pub const ENDPOINT: u32 = 0x80;
/// A result of [`find_service_flow`] that is no slot.
pub const NO_FLOW: u32 = u32::MAX;

/// Returns [`ENDPOINT`], or the [`origin`] of the other end of the packet in the spare context. `known` is the origin so far. The other
/// end counts as an endpoint only if the frame has that endpoint's MAC address. So no client of a published port does, and no packet
/// that a router forwards.
///
/// This and the next function without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn identify_peer(packet: *mut PacketContext, way: u32, known: u8) -> u32 {
    // SAFETY: the caller lends the spare context.
    let Some((packet, guard)) = (unsafe { with_guard(packet) }) else { return known.into() };
    let (mac, address) = (mac(packet, way), &packet.key.destination);
    if is_in_network(guard, mac) {
        if maps::neighbour(guard.vni, *address) == Some(mac)
            || groups::may_use_without_call(guard.vni, address, mac)
        {
            return ENDPOINT;
        }
        if maps::destination(guard.vni, *mac).is_none() {
            return origin::UNKNOWN.into();
        }
    }
    if known == origin::FORWARDED || way & FORWARDED != 0 { origin::FORWARDED } else { origin::PLAIN }.into()
}

/// Returns the result of [`identify_peer`] for a packet of a known flow, if it differs from what the flow has.
#[inline(always)]
pub fn correction(packet: &mut PacketContext, flow: &Flow, way: u32) -> Option<u32> {
    if flow.judged & judged::ENDPOINT != 0 || packet.is_icmp_error() {
        return None;
    }
    // Where a packet has come from matters only for a client with the host's address.
    let is_of_host = flow.judged & (judged::DIRECTION | judged::HOST) == direction::IN | judged::HOST;
    let peer = identify_peer(packet, if is_of_host { way } else { way & !FORWARDED }, flow.origin);
    (peer != u32::from(flow.origin)).then_some(peer)
}

/// Notes a result of [`identify_peer`] in a flow.
#[inline(always)]
pub fn note(flow: &mut Flow, peer: u32) {
    flow.judged |= if peer == ENDPOINT { judged::ENDPOINT } else { 0 };
    flow.origin = (peer & !ENDPOINT) as u8;
}

/// The MAC address of the other end. The lowest bit of `way` is the packet's direction.
#[inline(always)]
pub fn mac(packet: &PacketContext, way: u32) -> &Mac {
    let ethernet = &packet.headers.ethernet;
    if way as u8 & judged::DIRECTION == direction::OUT { &ethernet.destination } else { &ethernet.source }
}

/// Whether a MAC address belongs to an endpoint of the guarded device's network.
#[inline(always)]
pub fn is_in_network(guard: &Guard, mac: &Mac) -> bool {
    guard.vni != 0 && *mac != gateway_mac(guard.vni) && !ethernet::is_multicast_or_broadcast(mac)
}

/// The slot of the connection's backend, if it leads to a virtual address; else 0.
#[inline(always)]
pub fn backend(packet: &mut PacketContext) -> u32 {
    let slot = find_service_flow(packet, scope::VIP);
    if slot == NO_FLOW { 0 } else { slot }
}

/// The address of the backend in a slot, in the family of the key. The slot 0 has none.
#[inline(always)]
pub fn backend_address(key: &FlowKey, slot: u32) -> Option<&'static Address> {
    let backend = if slot == 0 { None } else { maps::backend(slot) }?;
    Some(if key.destination.is_v4() { &backend.ip4 } else { &backend.ip6 })
}

/// The address of a packet's backend, if its flow was judged for another end. A UDP stream can move, and so can a repeated SYN.
#[inline(never)]
pub fn new_backend(key: &FlowKey, flow: &Flow, slot: u32) -> Option<&'static Address> {
    let answers_itself =
        || flow.judged & judged::OWN != 0 && maps::backend(slot).is_some_and(|it| it.ifindex == key.vni);
    backend_address(key, slot).filter(|address| **address != flow.address && !answers_itself())
}

/// Whether a packet that needs a rule to enter comes from a backend that its flow has left. The verdict is not for that one.
#[inline(never)]
pub fn is_former_backend(packet: &PacketContext, flow: &Flow) -> bool {
    let sender = &packet.headers.ethernet.source;
    let is_stranger = |guard: &Guard| {
        guard.modes[usize::from(direction::IN)] == mode::ENFORCE
            && is_in_network(guard, sender)
            && maps::neighbour(guard.vni, flow.address.copy_by_words()).is_some_and(|mac| mac != sender)
    };
    flow.address != packet.key.destination && super::guard(packet.key.vni).is_some_and(is_stranger)
}

/// Whether the other end has asked a published port.
#[inline(always)]
pub fn is_client_of_port(packet: &mut PacketContext) -> bool {
    find_service_flow(packet, scope::REPLY) != NO_FLOW
}

/// Returns the backend's slot in the flow that the connection has in this scope, or [`NO_FLOW`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_service_flow(packet: *mut PacketContext, scope: u8) -> u32 {
    // SAFETY: the caller lends the spare context.
    let Some((packet, guard)) = (unsafe { with_guard(packet) }) else { return NO_FLOW };
    // The stack has no room for a second key.
    let device = core::mem::replace(&mut packet.key.vni, guard.vni);
    packet.key.scope = scope;
    // SAFETY: the copy is not used after the next call of the flow table.
    let slot =
        unsafe { flow_table::find(&packet.key, packet.transport.now) }.map_or(NO_FLOW, |flow| flow.backend);
    (packet.key.scope, packet.key.vni) = (scope::GUARDED, device);
    slot
}
