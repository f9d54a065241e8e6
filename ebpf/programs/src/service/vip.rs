//! Virtual addresses of services. The endpoint's own node changes the destination to a backend's address, and changes it back in
//! the replies. So the backend sees the endpoint's address, and no other node takes part.
//!
//! Ports stay as they are, but for a [`collision`]. If an endpoint asks a service whose selected backend is the endpoint itself, both
//! of its sockets see the virtual address as the other end. Its network stack would drop packets from its own address.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::Way;
use overlay_abi::services::{AffinityKey, Backend, FlowKey, Vip, scope};
use overlay_abi::{DropReason, LocalEndpoint};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use super::{backend, collision, ingress, select};
use crate::packet::context::{self, Change, End, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{global, icmp_error, mss, rewrite};
use crate::reply::gateway;
use crate::state::{affinity, attempts, choice, detour, flow, flow_table, fragment, listeners};
use crate::tunnel::encap::{self, Passage};
use crate::{cache, maps, policy};

/// Handles a packet that an endpoint sends to its gateway. If it is for a virtual address, it goes to a backend. Otherwise it
/// passes.
#[inline(always)]
pub fn send_request(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint) -> Outcome {
    let Some(vip) = find(endpoint.vni, packet.ip()) else { return Ok(Verdict::Pass) };
    forward(ctx, packet, endpoint, vip).inspect_err(|reason| maps::count_service_drop(vip.service, *reason))
}

#[inline(always)]
fn forward(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint, vip: &Vip) -> Outcome {
    if !fragment::read_transport(ctx, packet, endpoint.vni) {
        let otherwise = packet.drop_reason_without_ports(DropReason::NotServed);
        return gateway::reply_to_ping(ctx, &packet.headers.ethernet, packet.ip(), otherwise);
    }
    fragment::store_ports(packet, endpoint.vni);
    packet.endpoint = skb::metadata(ctx).ifindex;
    let slot = find_backend(packet, endpoint.vni, vip);
    if packet.transport.opens() {
        attempts::leaves(ctx, &packet.headers, Some(Way::Inside), slot);
    }
    let Some(backend) = backend_of_service(slot, vip) else {
        ingress::reject_without_backend(ctx, packet, vip.service, slot)?;
        packet.receiver = packet.endpoint;
        return Ok(Verdict::Redirect);
    };
    policy::leaves_for_backend(ctx, slot)?;
    maps::count_packets(slot, skb::packets(ctx), skb::bytes(ctx));
    packet.draft.backend = slot as u16;
    if backend.ifindex == packet.endpoint {
        if packet.is_icmp_error() {
            icmp_error::swap_quoted_addresses(ctx, packet.ip())?;
        } else {
            store_reply_to_itself(packet, endpoint.vni);
        }
        gateway::swap_ends(ctx, &packet.headers.ethernet, packet.ip().is_v4())?;
        packet.receiver = backend.ifindex;
        return Ok(skb::redirect_to_endpoint(ctx, backend.ifindex));
    }
    // This comes before the destination changes: an ICMP error must quote the packet as the endpoint has sent it.
    let Some(passage) = backend::passage(ctx, packet, backend) else {
        return gateway::reply_too_big(ctx, endpoint, packet.ip(), backend.mtu);
    };
    send_to_backend(ctx, packet, backend, passage)?;
    Ok(Verdict::Redirect)
}

/// The virtual address that the packet is for.
#[inline(never)]
fn find(vni: u32, header: &ip::Header) -> Option<&'static Vip> {
    if maps::has_vips() { maps::vip(vni, header.destination()) } else { None }
}

/// The slot of the packet's backend; 0 if there is none, or [`select::BACKEND_GONE`]. For a new flow, one is selected.
#[inline(never)]
fn find_backend(packet: &mut PacketContext, vni: u32, vip: &Vip) -> u32 {
    packet.key =
        FlowKey::new(scope::VIP, vni, packet.transport.protocol, packet.source(), packet.destination());
    let slot = known_backend(packet, vip);
    // An ICMP error about an unknown flow belongs to nothing that the endpoint has sent.
    if slot != 0 || packet.is_icmp_error() {
        return slot;
    }
    let Some(service) = maps::service(vip.service) else { return 0 };
    let client = AffinityKey { client: packet.key.source, service: vip.service, vni, local: 0 };
    let hash = choice::hash(&packet.key, service);
    let usual = match affinity::backend(&client) {
        0 => maps::maglev_slot(&vip.table, hash),
        slot => slot,
    };
    let slot = detour::follow(usual, &packet.key, hash);
    let Some(backend) = backend_of_service(slot, vip) else { return 0 };
    packet.flow = flow::new(&packet.transport, (slot, backend.generation), packet.destination());
    packet.flow.endpoint = packet.endpoint;
    flow_table::put(&packet.key, &packet.flow);
    detour::store_affinity(&client, &packet.key, slot);
    maps::count_flow(slot);
    slot
}

/// The slot of the backend that the packet's flow already has.
#[inline(always)]
fn known_backend(packet: &mut PacketContext, vip: &Vip) -> u32 {
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { flow_table::find(&packet.key, packet.transport.now) }) else { return 0 };
    if flow::is_reopened(flow, &packet.transport) {
        return 0;
    }
    (packet.flow.backend, packet.flow.generation) = (flow.backend, flow.generation);
    match backend_of_service(packet.flow.backend, vip) {
        Some(backend)
            if backend.generation == packet.flow.generation
                && !flow::is_retry_for_another(backend, &packet.transport)
                && !detour::moves(packet.flow.backend, &packet.key, &packet.transport) =>
        {
            flow::track(flow, &packet.transport);
            packet.flow.backend
        }
        _ => select::without_backend(flow, &packet.transport),
    }
}

/// The backend in a slot. The agent may be rewriting the Maglev table at this moment; then the slot may belong to another service.
#[inline(always)]
fn backend_of_service(slot: u32, vip: &Vip) -> Option<&'static Backend> {
    maps::live_backend(slot).filter(|backend| backend.service == vip.service)
}

/// Sends the packet to a backend that is another endpoint.
#[inline(never)]
fn send_to_backend(
    ctx: &TcContext,
    packet: &mut PacketContext,
    backend: &Backend,
    passage: Passage,
) -> Result<(), DropReason> {
    collision::translate_to_backend(ctx, packet, backend)?;
    packet.headers.ethernet.destination = backend.mac;
    if backend.ifindex == 0 {
        mss::clamp(ctx, packet.ip(), backend.mtu)?;
        cache::keep_for_peer(ctx, packet, backend.vni, &backend.vtep, backend.mtu);
        return encap::send(ctx, packet, backend.vni, &backend.vtep, passage);
    }
    packet.headers.write(ctx)?;
    packet.receiver = backend.ifindex;
    skb::redirect_to_endpoint(ctx, backend.ifindex);
    Ok(())
}

/// Stores the flow of the replies for an endpoint that is its own backend. The replies go to the virtual address as well and must
/// come back, so their flow is of the same kind as that of the requests.
#[inline(never)]
fn store_reply_to_itself(packet: &mut PacketContext, vni: u32) {
    let ((own, from), (vip, to)) = (packet.source(), packet.destination());
    packet.key = FlowKey::new(scope::VIP, vni, packet.transport.protocol, (own, to), (vip, from));
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { flow_table::find(&packet.key, packet.transport.now) } {
        Some(flow) if flow.backend == packet.flow.backend && flow.generation == packet.flow.generation => {
            flow::track_reply(flow, &packet.transport);
        }
        _ => {
            let backend = (packet.flow.backend, packet.flow.generation);
            packet.flow = flow::new(&packet.transport, backend, (vip, from));
            packet.flow.endpoint = packet.endpoint;
            flow_table::put(&packet.key, &packet.flow);
        }
    }
}

/// Handles a packet for an endpoint on this node whose IP header has been read. If it is a reply to what the endpoint sent to a
/// virtual address, that address becomes its source again. A reply to a port that has replaced the endpoint's own gets that one back.
/// Returns whether it has changed the packet; the headers must be written then.
#[inline(always)]
pub fn reverse(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Result<bool, DropReason> {
    if !collision::has_translations() {
        return Ok(false);
    }
    let outcome = global::outcome_from_number(reverse_translation(ctx.skb.skb, packet, vni));
    outcome.map(|verdict| !matches!(verdict, Verdict::Pass))
}

/// A [`global`] function, so the kernel verifies it only once. An unchanged packet passes.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn reverse_translation(skb: *mut __sk_buff, packet: *mut PacketContext, vni: u32) -> u32 {
    // SAFETY: the caller lends its context.
    let packet = unsafe { context::of_caller(packet) }.ok_or(DropReason::NoNode);
    global::outcome_to_number(packet.and_then(|packet| restore_ends(&TcContext::new(skb), packet, vni)))
}

#[inline(always)]
fn restore_ends(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Outcome {
    if !fragment::read_transport(ctx, packet, vni) || !prepare_reverse(packet, vni)? {
        return Ok(Verdict::Pass);
    }
    rewrite::apply(ctx, packet)?;
    if packet.flow.client_port != 0 {
        rewrite::change_port(ctx, packet, End::Destination, packet.flow.client_port)?;
    }
    Ok(Verdict::Redirect)
}

/// Fills in the change of the source, if the endpoint waits for the packet.
#[inline(never)]
fn prepare_reverse(packet: &mut PacketContext, vni: u32) -> Result<bool, DropReason> {
    packet.key =
        FlowKey::new(scope::VIP_REPLY, vni, packet.transport.protocol, packet.source(), packet.destination());
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { flow_table::find(&packet.key, packet.transport.now) }) else {
        return Ok(false);
    };
    // The endpoint now talks to the backend directly, from the port of a connection that has ended.
    if flow::is_reopened(flow, &packet.transport) && flow::has_ended(flow) && flow.client_port == 0 {
        flow.delete();
        return Ok(false);
    }
    let flags = packet.transport.flags;
    let is_final =
        flags & (tcp::SYN | tcp::RST) != 0 && listeners::note_answer(&packet.key, &flow.flow, flags);
    if !is_final && flow::hold_reset(flow, &packet.transport) {
        attempts::reset_is_held(&packet.key, &flow.flow);
        return Err(DropReason::ResetHeld);
    }
    flow::track_reply(flow, &packet.transport);
    fragment::store_ports(packet, vni);
    packet.change = Change { end: End::Source, address: flow.address.copy_by_words(), port: flow.port };
    packet.flow.client_port = flow.client_port;
    Ok(true)
}
