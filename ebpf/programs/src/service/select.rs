//! Finds the backend of a flow to a published port, or selects one for a new flow. tc and XDP share this.
//!
//! A flow with SNAT has an entry in scope [`scope::SNAT_REPLY`], because its replies return here. If it kept its client's port,
//! that entry is the only one, and the lookup goes through it.

use overlay_abi::attempts::state as attempt_state;
use overlay_abi::services::{Backend, Flow, FlowKey, Port, scope, service_flag, state};
use overlay_abi::{Address, Mac, gateway_mac, ingress_mac};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use super::{floating, outbound, port};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::transport::{Part, Transport};
use crate::state::flow_table::{self, Found, glance};
use crate::state::{attempts, choice, detour, events, flow, handshake};

/// In place of a slot: the flow's backend is gone. No backend has this slot, so XDP leaves the packet to tc, which rejects it.
pub const BACKEND_GONE: u32 = u32::MAX;

/// The slot of the backend that a known flow has; 0 if the flow is new, or [`BACKEND_GONE`]. With it comes the port that SNAT has
/// given to the client, or 0. `snat` says whether new flows get SNAT: then the SNAT entry is likely and is looked up first.
#[inline(always)]
pub fn known_backend(key: &FlowKey, transport: &Transport, port: &Port, snat: bool) -> (u32, u16) {
    if snat && let slot @ 1.. = known_by_snat_entry(key, transport, snat) {
        return (slot, key.source_port);
    }
    // SAFETY: the copy is not used after the next call of the flow table.
    if let Some(flow) = unsafe { flow_table::find_expecting(key, transport.now, !transport.opens()) } {
        let snat_port = flow.port;
        if !flow::is_reopened(flow, transport)
            && let slot @ 1.. = backend_of(key, flow, transport, false)
        {
            return (slot, snat_port);
        }
        // A new flow replaces this one. Its SYN stores nothing, so the packets after the SYN would still find the old entry.
        flow.delete();
    }
    if snat || never_had_snat(port) {
        return (0, 0);
    }
    (known_by_snat_entry(key, transport, snat), key.source_port)
}

/// The slot of the backend of a busy flow without SNAT, if a [`glance`] shows it. `may_go_on` gets the time of its latest packet.
#[inline(always)]
pub fn steady_backend(
    key: &FlowKey,
    transport: &Transport,
    may_go_on: impl FnOnce(u64) -> bool,
) -> Option<u32> {
    if transport.flags & (tcp::SYN | tcp::FIN | tcp::RST) != 0 {
        return None;
    }
    let (slot, generation) = glance::steady_backend(key, transport.now, may_go_on)?;
    (maps::backend(slot)?.generation == generation && !detour::moves(slot, key, transport)).then_some(slot)
}

/// Whether a [`glance`] shows that the packet opens a new flow, for a port without SNAT.
#[inline(always)]
pub fn is_new_at_a_glance(key: &FlowKey, transport: &Transport, port: &Port) -> bool {
    transport.opens() && glance::is_missing(key, || attempts::prefetch(key)) && never_had_snat(port)
}

/// Whether no client outside has a flow with SNAT to the port's service.
#[inline(always)]
pub fn never_had_snat(port: &Port) -> bool {
    maps::service(port.service).is_some_and(|service| service.flags & service_flag::NEVER_SNAT != 0)
}

/// The flow of the replies to the port that SNAT has given to a client, unless another client has that port by now.
///
/// # Safety
/// As for [`flow_table::find`].
#[inline(always)]
pub unsafe fn find_snat_reply<'a>(key: &FlowKey, port: u16, now: u64) -> Option<&'a mut Found> {
    let asked = (key.destination, key.destination_port);
    let reply =
        flow_table::keep(FlowKey::new(scope::SNAT_REPLY, 0, key.protocol, asked, (key.destination, port)))?;
    // SAFETY: the caller has promised the same.
    unsafe { flow_table::find(reply, now) }
        .filter(|flow| flow.port == key.source_port && flow.address == key.source)
}

/// The slot of the backend of a flow with SNAT that kept its client's port, as [`known_backend`] has it. If a new connection
/// replaces that flow, its entry is deleted, unless the new one gets SNAT as well and will overwrite it.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn known_by_snat_entry(key: *const FlowKey, transport: *const Transport, snat: bool) -> u32 {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(transport)) = (unsafe { (key.as_ref(), transport.as_ref()) }) else { return 0 };
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { find_snat_reply(key, key.source_port, transport.now) }) else {
        return 0;
    };
    if !flow::is_reopened(flow, transport)
        && let slot @ 1.. = backend_of(key, flow, transport, true)
    {
        return slot;
    }
    if !snat {
        flow.delete();
    }
    0
}

/// Deletes the SNAT entry of a flow that kept its client's port.
#[inline(never)]
pub fn delete_snat_entry(key: &FlowKey, now: u64) {
    // SAFETY: the copy is not used after the next call of the flow table.
    if let Some(flow) = unsafe { find_snat_reply(key, key.source_port, now) } {
        flow.delete();
    }
}

/// The slot of the flow's backend, which gets another packet; 0 if a new backend may be selected, or [`BACKEND_GONE`].
#[inline(always)]
fn backend_of(key: &FlowKey, flow: &mut Found, transport: &Transport, sees_replies: bool) -> u32 {
    let (slot, generation) = (flow.backend, flow.generation);
    match maps::backend(slot) {
        Some(backend)
            if backend.generation == generation
                && !flow::is_retry_for_another(backend, transport)
                && !detour::moves(slot, key, transport) =>
        {
            if flow.state == state::SYN {
                note_answer(key, transport);
            }
            if sees_replies {
                flow::track(flow, transport);
            } else {
                flow::track_one_way(flow, transport, false);
            }
            slot
        }
        // The connection may have begun while another node had the address.
        _ if is_for_floating(key) => 0,
        _ => without_backend(flow, transport),
    }
}

/// Not inlined, so that its copy of the address does not stay on the stack.
#[inline(never)]
fn is_for_floating(key: &FlowKey) -> bool {
    floating::has(&key.destination.copy_by_words())
}

/// The result for a flow whose backend is gone. No other backend can continue a TCP connection, but any can start one. A
/// flow that has ended says nothing about a later connection between its ports.
#[inline(always)]
pub fn without_backend(flow: &Flow, transport: &Transport) -> u32 {
    let is_established = transport.protocol == ip::protocol::TCP && transport.flags & tcp::SYN == 0;
    if is_established && !may_be_over(flow) { BACKEND_GONE } else { 0 }
}

#[inline(always)]
fn may_be_over(flow: &Flow) -> bool {
    flow::has_ended(flow) || flow.state == state::DOUBTED
}

/// Selects the backend of a new flow to a published port; 0 if there is none, or [`outbound::FOR_HOST`]. The flow is stored, unless SNAT does that once it has
/// found a port.
#[inline(always)]
pub fn new_backend(key: &FlowKey, transport: &Transport, port: &Port, snat: bool, is_admitted: bool) -> u32 {
    // A SYN stores no flow, so that a SYN flood evicts none. The next packet does. But a firewall must see each connection only once.
    let is_syn = transport.protocol == ip::protocol::TCP && transport.flags & tcp::SYN != 0;
    let slot = choose_backend(key, port, is_syn && transport.part != Part::Quoted);
    if !matches!(slot, 0 | outbound::FOR_HOST)
        && transport.part != Part::Quoted
        && (snat || is_admitted || !is_syn)
    {
        store(key, transport, port, slot, snat);
    }
    note_answer(key, transport);
    slot
}

/// Notes that a client has got the answer to its SYN, if this packet can show that.
#[inline(always)]
fn note_answer(key: &FlowKey, transport: &Transport) {
    if transport.flags & tcp::SYN == 0 && transport.flags & (tcp::ACK | tcp::RST) != 0 {
        attempts::client_knows(key, attempt_state::ANSWERED.into());
    }
}

/// The slot of the backend for a packet without a flow; 0 if there is none. The rest of a handshake follows its SYN.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn choose_backend(key: *const FlowKey, port: *const Port, is_syn: bool) -> u32 {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(port)) = (unsafe { (key.as_ref(), port.as_ref()) }) else { return 0 };
    if let slot @ 1.. = outbound::waiting_backend(key, port) {
        return slot;
    }
    let Some(service) = maps::service(port.tables()) else { return 0 };
    let hash = choice::hash_faster(key, service);
    // With session affinity, a client has one hash for all ports.
    let handshake = hash ^ u32::from(key.destination_port);
    if !is_syn && key.protocol == ip::protocol::TCP {
        let slot = handshake::backend(handshake);
        if maps::live_backend(slot).is_some_and(|backend| backend.service == port.service) {
            return slot;
        }
    }
    let slot = match events::steered_backend(key.source_port) {
        0 => choice::backend(key, port, service, hash),
        slot => slot,
    };
    // The agent may be rewriting the table at this moment. Then the slot may belong to another service.
    match maps::backend(slot) {
        Some(backend) if backend.service == port.service => {}
        _ => return 0,
    }
    if is_syn {
        handshake::store(handshake, slot);
    }
    slot
}

/// Stores the backend of a new flow.
#[inline(always)]
fn store(key: &FlowKey, transport: &Transport, port: &Port, slot: u32, snat: bool) {
    store_affinity(key, port, slot);
    // SAFETY: storing it needs no lookup.
    if !snat && let Some(flow) = unsafe { new_flow(transport, slot) } {
        flow.name = choice::hash_to_keep(key, port);
        flow_table::put(key, flow);
        maps::count_flow(slot);
    }
}

/// A [global](crate::packet::global) function, which must have a result.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn store_affinity(key: *const FlowKey, port: *const Port, slot: u32) -> bool {
    // SAFETY: as in `choose_backend`.
    let (Some(key), Some(port)) = (unsafe { (key.as_ref(), port.as_ref()) }) else { return false };
    detour::store_affinity(&choice::client(key, port), key, slot);
    true
}

/// # Safety
/// As for [`flow_table::draft`].
#[inline(never)]
unsafe fn new_flow<'a>(transport: &Transport, slot: u32) -> Option<&'a mut Flow> {
    // SAFETY: the caller has promised the same.
    let (backend, flow) = (maps::backend(slot)?, unsafe { flow_table::draft() }?);
    *flow = flow::new(transport, (slot, backend.generation), (Address::NONE, 0));
    Some(flow)
}

/// Whether a reply that `peer` sent in the network `vni` comes from the flow's backend.
#[inline(always)]
pub fn is_from_backend(flow: &Flow, vni: u32, peer: &Address, mac: Mac) -> bool {
    let is_same = |backend: &Backend| backend.generation == flow.generation;
    maps::backend(flow.backend).is_some_and(is_same) && is_backend(flow.backend, vni, peer, mac)
}

#[inline(always)]
fn is_backend(slot: u32, vni: u32, peer: &Address, mac: Mac) -> bool {
    let Some(backend) = maps::backend(slot) else { return false };
    backend.generation != 0 && backend.vni == vni && backend.vtep == *peer && backend.mac == mac
}

/// The source MAC address with which a client's packet goes to the backend. It says whether replies must return through this
/// node.
#[inline(always)]
pub fn source_mac(backend: &Backend, is_reachable_for_all: bool) -> Mac {
    if backend.ifindex != 0 || is_reachable_for_all && backend.returns == 0 {
        gateway_mac(backend.vni)
    } else {
        ingress_mac(backend.vni)
    }
}

/// Whether a packet to a client, which `peer` has returned in the network `vni`, comes from the backend that this node would
/// select for the client. Nothing is stored: the client's own packets do that.
///
/// At a floating address, a former holder may have selected any backend of the service. A client that only listens would hang without its replies.
#[inline(never)]
pub fn is_reply_of_backend(packet: &mut PacketContext, vni: u32, peer: &Address) -> bool {
    let protocol = packet.transport.protocol;
    packet.key = FlowKey::new(scope::INGRESS, 0, protocol, packet.destination(), packet.source());
    let mac = packet.headers.ethernet.source;
    // SAFETY: the copy is not used after the next call of the flow table.
    if let Some(flow) = unsafe { flow_table::find(&packet.key, packet.transport.now) } {
        if is_from_backend(flow, vni, peer, mac) {
            return true;
        }
        if !may_be_over(flow)
            && maps::backend(flow.backend).is_some_and(|backend| backend.generation == flow.generation)
        {
            return false;
        }
    }
    let Some(port) = port::published(protocol, &packet.source()) else { return false };
    let sender =
        if floating::has(&packet.key.destination) { slot_of_sender(packet, port.service, vni) } else { 0 };
    let slot = if sender != 0 { sender } else { choose_backend(&packet.key, port, false) };
    is_backend(slot, vni, peer, mac)
}

/// The slot of the service's backend that has the packet's source MAC address, or 0.
#[inline(never)]
fn slot_of_sender(packet: &PacketContext, service: u32, vni: u32) -> u32 {
    let slot = maps::local_backend(vni, packet.headers.ethernet.source);
    slot.filter(|slot| maps::backend(*slot).is_some_and(|backend| backend.service == service)).unwrap_or(0)
}
