//! Flows: the states of TCP connections (RFC 9293, section 3.3.2), as far as one can tell from one direction.

use overlay_abi::Address;
use overlay_abi::services::{Backend, Flow, FlowKey, Service, state};
use overlay_packet::ip;
use overlay_packet::transport::{self, client_hash, flow_hash, tcp};

use super::flow_table::Found;
use crate::clock::{SECOND, since};
use crate::packet::transport::{Part, Transport};

/// Whether the packet opens a new connection between the ports of one that has ended.
#[inline(always)]
pub fn is_reopened(flow: &Flow, transport: &Transport) -> bool {
    transport.flags & tcp::SYN != 0 && matches!(flow.state, state::FIN | state::RST)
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

/// Updates a flow for another packet. An ICMP error changes nothing, since it does not show how the connection is.
#[inline(always)]
pub fn track(found: &mut Found, transport: &Transport) {
    let flow = &mut found.flow;
    if transport.part == Part::Quoted {
        return;
    }
    let is_data = transport.flags & (tcp::SYN | tcp::FIN | tcp::RST) == 0;
    if flow.state == state::RST && is_data {
        // Anybody can forge a reset. If packets still come after a while, no end has accepted it.
        if since(flow.seen, transport.now) < SECOND {
            return;
        }
        flow.state = state::ESTABLISHED;
    }
    flow.state = next_state(flow.state, transport);
    flow.seen = transport.now;
    found.save();
}

/// A flow whose first packet, or the first that this node sees, is this one. NAT changes its packets to `address` and `port`.
#[inline(always)]
pub fn new(
    transport: &Transport,
    (backend, generation): (u32, u32),
    (address, port): (Address, u16),
) -> Flow {
    let state = match transport.protocol {
        ip::protocol::TCP if transport.flags & tcp::SYN == 0 => next_state(state::ESTABLISHED, transport),
        ip::protocol::TCP => next_state(state::NONE, transport),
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

#[inline(always)]
fn next_state(state: u8, transport: &Transport) -> u8 {
    if transport.protocol != ip::protocol::TCP {
        // The second packet shows that it is more than an unanswered question.
        return if state == state::NONE { state::ESTABLISHED } else { state };
    }
    let flags = transport.flags;
    if flags & tcp::RST != 0 {
        state::RST
    } else if flags & tcp::FIN != 0 {
        state::FIN
    } else if flags & tcp::SYN != 0 {
        state::SYN
    } else if state == state::SYN {
        state::ESTABLISHED
    } else {
        state
    }
}
