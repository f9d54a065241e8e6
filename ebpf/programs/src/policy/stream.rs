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
use crate::packet::context::PacketContext;
use crate::packet::transport::Transport;
use crate::state::{flow, flow_table};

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
    let key = &packet.key;
    if key.source.is_multicast_or_broadcast()
        || key.destination.is_multicast_or_broadcast()
        || !has_older_socket(packet)
    {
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

/// Not inlined, so that its key does not stay on the stack.
#[inline(never)]
fn has_older_socket(packet: &PacketContext) -> bool {
    let own = (Address::NONE, packet.key.source_port);
    let key = FlowKey::new(scope::GUARDED, packet.key.vni, ip::protocol::UDP, own, (Address::NONE, 0));
    flow_table::keep(key)
        // SAFETY: the copy is not used after the next call of the flow table.
        .is_some_and(|key| unsafe { flow_table::find_expecting(key, packet.transport.now, false) }.is_some())
}
