//! Flows: the [states](state) of TCP connections (RFC 9293, section 3.3.2), as far as their flags tell. A half-closed connection lives
//! as an established one does.

use overlay_abi::Address;
use overlay_abi::services::{Backend, Flow, FlowKey, Service, scope, state};
use overlay_packet::ip;
use overlay_packet::transport::{self, client_hash, flow_hash, tcp};

use super::flow_table::{self, Found};
use crate::clock::{SECOND, since};
use crate::maps;
use crate::packet::transport::{Part, Transport};

/// Whether both ends have closed the connection, or one has reset it.
#[inline(always)]
pub fn has_ended(flow: &Flow) -> bool {
    state::has_ended(flow.state)
}

/// Whether the packet opens a new connection between the ports of one that an end has closed.
#[inline(always)]
pub fn is_reopened(flow: &Flow, transport: &Transport) -> bool {
    transport.flags & tcp::SYN != 0 && !matches!(flow.state, state::NONE | state::SYN | state::ESTABLISHED)
}

/// Whether the client repeats a SYN that its flow's backend has not accepted, and which that backend would not get any more.
#[inline(always)]
pub fn is_retry_for_another(backend: &Backend, transport: &Transport) -> bool {
    backend.accepts == 0 && transport.opens()
}

/// Whether to drop a backend's reply, because it refuses the connection. A program that is told to stop closes its socket before
/// any node can know. Its client repeats the SYN after a second, and by then the tables lead to another backend.
#[inline(always)]
pub fn hold_reset(replies: &mut Found, transport: &Transport) -> bool {
    let is_held =
        transport.flags & tcp::RST != 0 && replies.state == state::SYN && replies.resets_to_hold > 0;
    if is_held {
        replies.flow.resets_to_hold -= 1;
        replies.save();
    }
    is_held
}

/// Updates a flow for another packet of its client.
#[inline(always)]
pub fn track(found: &mut Found, transport: &Transport) {
    track_either(found, transport, false);
}

/// Updates a flow for a packet of its server.
#[inline(always)]
pub fn track_reply(found: &mut Found, transport: &Transport) {
    track_either(found, transport, true);
}

/// Updates a flow for a packet of either end. An ICMP error changes nothing, since it does not show how the connection is.
#[inline(always)]
pub fn track_either(found: &mut Found, transport: &Transport, is_reply: bool) {
    if transport.part == Part::Quoted {
        return;
    }
    if found.state == state::ESTABLISHED && transport.flags & (tcp::SYN | tcp::FIN | tcp::RST) == 0 {
        found.flow.seen = transport.now;
        found.save();
    } else if change_state(found, transport.now, transport.protocol, transport.flags, is_reply) {
        flow_table::end_partners(found);
    }
}

/// Returns whether the packet has ended the connection. See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn change_state(found: *mut Found, now: u64, protocol: u8, flags: u8, is_reply: bool) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    if protocol != ip::protocol::TCP {
        // An exchange keeps the time of its first packet, which shows when it has become a stream.
        if found.state == state::ESTABLISHED || since(found.seen, now) >= SECOND {
            (found.flow.state, found.flow.seen) = (state::ESTABLISHED, now);
        } else {
            found.flow.state = state::EXCHANGE;
        }
        found.save();
        return false;
    }
    // Anybody can forge a reset. Only if packets still come after a while, no end has accepted it.
    if found.state == state::RST && flags & (tcp::SYN | tcp::RST) == 0 && since(found.seen, now) < SECOND {
        return false;
    }
    let had_ended = has_ended(found);
    if flags & tcp::FIN != 0 && sees_no_replies(found) {
        found.flow.state = state::FIN;
    }
    let segment = [flags, u8::from(is_reply)];
    let has_changed = found.update(|flow| {
        // Otherwise the compiler keeps each flag on the stack.
        let [flags, is_reply] = core::hint::black_box(segment);
        (flow.state, flow.seen) = (next_state(flow.state, flags, is_reply != 0), now);
    });
    if !has_changed || !has_ended(found) {
        return false;
    }
    flow_table::keep_young(found);
    !had_ended
}

/// Whether no flow on this node will tell when the server closes. That is so at an ingress node without SNAT, for a backend elsewhere.
#[inline(always)]
fn sees_no_replies(found: &Found) -> bool {
    found.scope() == scope::INGRESS
        && found.port == 0
        && maps::backend(found.backend).is_none_or(|backend| backend.ifindex == 0)
}

/// A flow whose first packet, or the first that this node sees, is this one. NAT changes its packets to `address` and `port`.
#[inline(always)]
pub fn new(
    transport: &Transport,
    (backend, generation): (u32, u32),
    (address, port): (Address, u16),
) -> Flow {
    let state = match transport.protocol {
        // Such a FIN is most likely repeated for a connection that is over.
        ip::protocol::TCP if transport.flags & tcp::FIN != 0 => state::FIN,
        ip::protocol::TCP => next_state(state::ESTABLISHED, transport.flags & !tcp::FIN, false),
        _ => state::NONE,
    };
    Flow {
        seen: transport.now,
        backend,
        generation,
        address,
        via: Address::NONE,
        port,
        state,
        resets_to_hold: 0,
        endpoint: 0,
        client_port: 0,
        judged: 0,
        reserved: [0; _],
        name: 0,
    }
}

/// The hash that selects the backend of a new flow. With session affinity, all flows of a client have the same.
#[inline(always)]
pub fn hash(key: &FlowKey, service: &Service) -> u32 {
    if service.affinity != 0 {
        return client_hash(&key.source);
    }
    let ports = u32::from(key.source_port) << 16 | u32::from(key.destination_port);
    flow_hash(&key.source, &key.destination, ports, key.protocol)
}

/// A cheap hash that spreads flows over paths and queues.
#[inline(always)]
pub fn quick_hash(key: &FlowKey) -> u32 {
    let ports = u32::from(key.source_port) << 16 | u32::from(key.destination_port);
    transport::quick_hash(&key.source, &key.destination, ports)
}

/// The state of a TCP connection after a segment with these flags.
#[inline(always)]
fn next_state(state: u8, flags: u8, is_reply: bool) -> u8 {
    use state::{CLIENT_CLOSED, ESTABLISHED, FIN, RST, SERVER_CLOSED, SERVER_FIN, SYN};
    let closes = flags & tcp::FIN != 0;
    match state {
        _ if flags & tcp::RST != 0 => RST,
        _ if flags & tcp::SYN != 0 => SYN,
        CLIENT_CLOSED if is_reply && closes => FIN,
        SERVER_FIN | SERVER_CLOSED if !is_reply && closes => FIN,
        SERVER_FIN if !is_reply => SERVER_CLOSED,
        CLIENT_CLOSED | SERVER_FIN | SERVER_CLOSED | FIN => state,
        _ if closes && is_reply => SERVER_FIN,
        _ if closes => CLIENT_CLOSED,
        _ => ESTABLISHED,
    }
}
