//! Tells who has opened a UDP stream that is older than its container's policies.
//!
//! Usually, the sender of the first datagram has. But if both ends were sending already, either may be the first that is seen. So the
//! agent names the sockets without a fixed peer that a container has when its device is first watched. Each is noted as a flow without
//! addresses, which lasts as long as a stream can pause. Meanwhile, the first datagram of such a socket proves nothing.

use overlay_abi::Address;
use overlay_abi::policies::{FIRST_CLIENT_PORT, direction, judged};
use overlay_abi::services::{FlowKey, scope, state};
use overlay_packet::ip;

use super::{ANSWERS, peer, with_guard};
use crate::packet::context::{self, PacketContext};
use crate::packet::transport::Transport;
use crate::shared::Shared;
use crate::state::{flow, flow_table, notes};

/// A result of [`find_opener`] that is no direction: the datagram opens its stream.
pub const NEW: u32 = 2;

/// Notes a socket that is older than its policies. The spare context has its device and port in the key.
#[inline(always)]
pub fn note_socket(packet: &mut PacketContext) -> bool {
    packet.transport = Transport::unread(crate::clock::now());
    (packet.key.source, packet.key.destination) = (Address::NONE, Address::NONE);
    packet.flow = flow::new(&packet.transport, (0, 0), (Address::NONE, 0));
    // The agent reports no denied flow as an open connection.
    (packet.flow.state, packet.flow.judged) = (state::ESTABLISHED, judged::DENIED);
    packet.flow.endpoint = packet.key.vni;
    flow_table::put(&packet.key, &packet.flow)
}

/// Returns the [`direction`] of the stream whose datagram in the spare context has no flow, or [`NEW`].
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn find_opener(packet: *mut PacketContext, way: u32) -> u32 {
    // SAFETY: the caller lends the spare context.
    let Some((packet, guard)) = (unsafe { with_guard(packet) }) else { return NEW };
    if way & ANSWERS != 0 {
        return direction::IN.into();
    }
    if is_for_group(&packet.key) || !has_older_socket(packet) || answers_discovery(&packet.key) {
        return NEW;
    }
    if peer::is_client_of_port(packet) {
        return direction::IN.into();
    }
    let is_in_network = peer::is_in_network(guard, peer::mac(packet, way));
    // Nothing else enters through the gateway but replies.
    if guard.vni != 0 && !is_in_network || peer::backend(packet) != 0 {
        return direction::OUT.into();
    }
    match (packet.key.source_port >= FIRST_CLIENT_PORT, packet.key.destination_port >= FIRST_CLIENT_PORT) {
        (true, false) => direction::OUT.into(),
        (false, true) => direction::IN.into(),
        // Most clients connect their sockets, and servers do not. A bridge leads to the outside, where containers are clients.
        _ if is_in_network => direction::IN.into(),
        _ => NEW,
    }
}

/// Notes the ports of a datagram for a group, unless it was denied. Its answers come from another address, and so they do open streams.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn note_discovery(packet: *mut PacketContext, judged: u32) -> bool {
    // SAFETY: the caller lends the spare context.
    let Some(packet) = (unsafe { context::spare_of_caller(packet) }) else { return false };
    let is_discovery = judged as u8 & judged::VERDICT != judged::DENIED && is_for_group(&packet.key);
    is_discovery && discovery(&packet.key).map(|(note, tag)| note.set(tag)).is_some()
}

#[inline(always)]
fn answers_discovery(key: &FlowKey) -> bool {
    discovery(key).is_some_and(|(note, tag)| note.get() == tag)
}

/// The note for a device and two ports, and what it has if they are those of a discovery.
#[inline(always)]
fn discovery(key: &FlowKey) -> Option<(&'static Shared<u64>, u64)> {
    let ports = u32::from(key.source_port) << 16 | u32::from(key.destination_port);
    let tag = u64::from(key.vni) << 32 | u64::from(ports);
    Some((notes::DISCOVERIES.by_key(tag)?, tag))
}

#[inline(always)]
fn is_for_group(key: &FlowKey) -> bool {
    key.source.is_multicast_or_broadcast() || key.destination.is_multicast_or_broadcast()
}

/// Not inlined, so that its key does not stay on the stack.
#[inline(never)]
fn has_older_socket(packet: &PacketContext) -> bool {
    let own = (Address::NONE, packet.key.source_port);
    let key = FlowKey::new(scope::GUARDED, packet.key.vni, ip::protocol::UDP, own, (Address::NONE, 0));
    flow_table::keep(key)
        // SAFETY: the copy is not used after the next call of the flow table.
        .is_some_and(|key| unsafe { flow_table::find_expecting(key, packet.transport.now, false) }.is_some())
}
