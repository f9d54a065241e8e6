//! Flows: the [states](state) of TCP connections (RFC 9293, section 3.3.2), as far as their flags tell. A half-closed connection lives
//! as an established one does. A SYN or a reset that its receiver ignores does not change an established flow (RFC 5961).

use overlay_abi::Address;
use overlay_abi::flow_table::{Expected, Reset};
use overlay_abi::services::{Backend, Flow, FlowKey, scope, state};
use overlay_packet::ip;
use overlay_packet::transport::{self, tcp};

use super::flow_table::{self, Found, tasks};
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

/// Updates a flow for a packet of either end.
#[inline(always)]
pub fn track_either(found: &mut Found, transport: &Transport, is_reply: bool) {
    if is_ordinary(found, transport) {
        track_ordinary(found, transport.now, transport.flags, transport.numbers[1], is_reply);
    } else {
        track_one_way(found, transport, is_reply);
    }
}

/// Notes the time and the acknowledgment of an [ordinary](is_ordinary) packet. A [global](crate::packet::global) function.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn track_ordinary(found: *mut Found, now: u64, flags: u8, number: u32, is_reply: bool) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    if flags & tcp::ACK != 0 {
        found.expect(!is_reply, u32::from_be(number));
    }
    found.trail.note_renewal(is_reply);
    found.flow.seen = now;
    found.save();
    true
}

/// Updates a flow that need not know what the packet acknowledges. An ICMP error changes nothing, since it does not show how the
/// connection is.
#[inline(always)]
pub fn track_one_way(found: &mut Found, transport: &Transport, is_reply: bool) {
    if is_ordinary(found, transport) {
        found.flow.seen = transport.now;
        found.save();
    } else if transport.part == Part::Quoted {
    } else if transport.protocol == ip::protocol::TCP {
        let [sequence, acknowledged] = transport.numbers;
        track_segment(
            found,
            transport.now,
            sequence,
            acknowledged,
            u32::from(transport.flags) | u32::from(is_reply) << u8::BITS,
        );
    } else {
        track_datagram(found, transport.now);
    }
}

/// Whether the packet changes only the time of a flow in the table.
#[inline(always)]
fn is_ordinary(found: &Found, transport: &Transport) -> bool {
    found.state == state::ESTABLISHED
        && transport.flags & (tcp::SYN | tcp::FIN | tcp::RST) == 0
        && transport.part != Part::Quoted
        && !found.is_waiting()
}

/// This and the next functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn track_datagram(found: *mut Found, now: u64) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    ask_for_slot(found, now);
    // An exchange keeps the time of its first packet, which shows when it has become a stream.
    if found.state == state::ESTABLISHED || since(found.seen, now) >= SECOND {
        (found.flow.state, found.flow.seen) = (state::ESTABLISHED, now);
    } else {
        found.flow.state = state::EXCHANGE;
    }
    found.save();
    true
}

/// Lets a flow in the waiting room try again: with its second datagram, and then about once a second.
#[inline(always)]
fn ask_for_slot(found: &Found, now: u64) {
    if found.is_waiting() && (found.state == state::NONE || (found.seen ^ now) >> SECOND.ilog2() > 1) {
        tasks::add_task(found, 0);
    }
}

/// `segment` has TCP's flags, and above them whether the server has sent it. The numbers are in network byte order.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn track_segment(
    found: *mut Found,
    now: u64,
    sequence: u32,
    acknowledged: u32,
    segment: u32,
) -> bool {
    // SAFETY: as in `track_datagram`.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    let (flags, is_reply) = (segment as u8, segment >> u8::BITS != 0);
    if flags & tcp::RST != 0 {
        return track_reset(found, now, u32::from_be(sequence), is_reply);
    }
    // Only the server's answer shows that a new connection has these ports.
    if flags & (tcp::SYN | tcp::ACK) == tcp::SYN
        && found.state == state::ESTABLISHED
        && found.scope() != scope::INGRESS
    {
        return tasks::add_task(found, tasks::SHARE_STATE);
    }
    if flags & tcp::ACK != 0
        && note_numbers(found, u32::from_be(sequence), u32::from_be(acknowledged), flags, is_reply)
    {
        tasks::add_task(found, tasks::PROVEN);
    } else {
        ask_for_slot(found, now);
    }
    let is_news = change_state(found, now, flags, is_reply);
    is_news && tasks::add_task(found, tasks::SHARE_STATE)
}

/// Notes what the ends expect after a segment with ACK. Returns whether it proves a completed handshake, if something depends on that.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn note_numbers(
    found: *mut Found,
    sequence: u32,
    acknowledged: u32,
    flags: u8,
    is_reply: bool,
) -> bool {
    // SAFETY: as in `track_datagram`.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    // A forged client does not know the number of the server's SYN.
    let completes = found.state == state::SYN
        && acknowledged != Expected::NOTHING
        && acknowledged == found.expected(true);
    found.expect(!is_reply, acknowledged);
    if flags & tcp::SYN != 0 {
        found.expect(is_reply, sequence.wrapping_add(1));
        return false;
    }
    if found.is_waiting() { completes || is_reply } else { completes && found.has_changed_port() }
}

#[inline(always)]
fn track_reset(found: &mut Found, now: u64, sequence: u32, is_reply: bool) -> bool {
    // The flow of a client outside sees no acknowledgment of the server. The task corrects it.
    let can_judge = state::is_living(found.state) && found.scope() != scope::INGRESS;
    match if can_judge { Expected::judge(found.expected(is_reply), sequence) } else { Reset::Accepted } {
        Reset::Accepted => found.set_state(state::RST, now),
        Reset::Plausible if !state::is_abandoned(found.state) => found.set_state(state::DOUBTED, now),
        _ => {}
    }
    flow_table::keep_young(found);
    tasks::add_task(found, tasks::SHARE_STATE)
}

/// Returns whether the segment has changed the flow in a way that its partners cannot see.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn change_state(found: *mut Found, now: u64, flags: u8, is_reply: bool) -> bool {
    // SAFETY: as in `track_datagram`.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    let before = found.state;
    // Packets are still on their way after a reset. Only if they come after a while, no end has accepted it.
    if matches!(before, state::RST | state::DOUBTED)
        && flags & tcp::SYN == 0
        && since(found.seen, now) < SECOND
    {
        return false;
    }
    if flags & tcp::FIN != 0 && sees_no_replies(found) {
        found.flow.state = state::FIN;
    }
    let segment = [flags, u8::from(is_reply)];
    let has_changed = found.update(|flow| {
        // Otherwise the compiler keeps each flag on the stack.
        let [flags, is_reply] = core::hint::black_box(segment);
        (flow.state, flow.seen) = (next_state(flow.state, flags, is_reply != 0), now);
    });
    if has_changed && has_ended(found) {
        flow_table::keep_young(found);
        return before != state::FIN && found.scope() != scope::INGRESS;
    }
    // The server's packets must keep the partners of an unanswered FIN from expiring, too.
    has_changed && is_reply && (found.state != before || before == state::SERVER_FIN)
}

/// Whether no flow on this node will tell when the server closes. That is so at an ingress node without SNAT, for a backend elsewhere.
#[inline(always)]
pub(super) fn sees_no_replies(found: &Found) -> bool {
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
        origin: 0,
        #[cfg(feature = "next-abi")]
        reserved: [0; _],
        name: 0,
    }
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
