//! The ingress node of a published port: sends a client's packet to a backend on any node.

use aya_ebpf::bindings::{__sk_buff, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::state as attempt_state;
use overlay_abi::services::{Backend, FlowKey, Port, scope};
use overlay_abi::{Address, DropReason};
use overlay_packet::ethernet;
use overlay_packet::transport::tcp;

use super::select::{self, BACKEND_GONE};
use super::{backend, bans, firewall, held, loopback, outbound, port, snat};
use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{global, rewrite};
use crate::reply::reject;
use crate::state::{attempts, flow, flow_table, fragment};
use crate::tunnel::encap::{self, Passage};

/// Unlike a hash map, a trie takes memory only for the entries that it has. So it can have room for more than any host needs.
#[map]
static BRIDGES: LpmTrie<u32, u32> = LpmTrie::with_max_entries(1 << 16, BPF_F_NO_PREALLOC);

/// Handles a packet from a client outside, or from a process or an endpoint of this host. It passes if it is not for a published
/// port.
#[inline(always)]
pub fn receive(ctx: &TcContext, packet: &mut PacketContext) -> Outcome {
    let asked = packet.destination();
    let port = port::published(packet.transport.protocol, &asked);
    let Some(port) =
        port.filter(|port| maps::is_host_address(asked.0) || loopback::is_served(ctx, packet, port))
    else {
        return Ok(Verdict::Pass);
    };
    serve(ctx, packet, port).inspect_err(|reason| maps::count_service_drop(port.service, *reason))
}

/// Whether a process or an endpoint of this host has sent the packet.
#[inline(always)]
fn is_from_this_host(ctx: &TcContext) -> bool {
    let ifindex = skb::metadata(ctx).ifindex;
    ifindex == skb::LOOPBACK || maps::node().is_some_and(|node| ifindex == node.vxlan_ifindex)
}

/// Whether the client is behind the underlay. Other nodes may have no route to a client behind another device.
#[inline(always)]
fn is_from_underlay(ctx: &TcContext) -> bool {
    maps::node().is_some_and(|node| node.is_uplink(skb::metadata(ctx).ifindex))
}

/// Sends the packet to its backend. The steps are functions of their own, because the stack has no room for all of their data at
/// once.
#[inline(always)]
fn serve(ctx: &TcContext, packet: &mut PacketContext, port: &Port) -> Outcome {
    let is_from_this_host = is_from_this_host(ctx);
    let is_allowed = is_allowed(packet, port, is_from_this_host);
    let ban =
        if is_allowed && bans::exist() { ban_of_client(packet, port.service, is_from_this_host) } else { 0 };
    if !is_allowed || ban != 0 {
        // The service's restrictions are not those of the host's process.
        if held::is_held_in_tc(ctx.skb.skb, packet, port) {
            return Ok(Verdict::Pass);
        }
        if ban != 0 {
            bans::count_drop(port.service, ban);
        }
        return Err(if ban == 0 { DropReason::NotAllowed } else { DropReason::Banned });
    }
    fragment::store_ports(packet, 0);
    match find_backend(ctx.skb.skb, packet, port, is_from_this_host) {
        outbound::FOR_HOST => Ok(Verdict::Pass),
        firewall::UNJUDGED => Ok(firewall::ask(ctx, packet)),
        slot => send(ctx, packet, port, slot).map(|()| Verdict::Redirect),
    }
}

#[inline(always)]
fn send(ctx: &TcContext, packet: &mut PacketContext, port: &Port, slot: u32) -> Result<(), DropReason> {
    if packet.transport.opens() {
        note_attempt(ctx, packet, slot);
    }
    let Some(backend) = maps::live_backend(slot) else {
        return reject_without_backend(ctx, packet, port.service, slot);
    };
    let Some(passage) = backend::passage(ctx, packet, backend).or_else(|| passage_despite_size(ctx, packet))
    else {
        return reject::too_big_for_service(ctx, packet, backend.mtu);
    };
    maps::count_packets(slot, skb::packets(ctx), skb::bytes(ctx));
    global::from_number(address_to_backend(ctx.skb.skb, packet, slot, backend))?;
    if backend.ifindex != 0 {
        return global::from_number(deliver_to_backend(ctx.skb.skb, packet, port, slot));
    }
    encap::send(ctx, packet, backend.vni, &backend.vtep, passage)
}

/// Lets a packet that is too big travel in fragments, if an ICMP error would not make the client's next one smaller:
///
/// - Linux keeps no MTU for the path to an IPv4 address of its own cards.
/// - With `bridge-nf-call-ip6tables`, a bridge reassembles the client's fragments, and nothing shows that in an IPv6 datagram.
#[inline(never)]
fn passage_despite_size(ctx: &TcContext, packet: &PacketContext) -> Option<Passage> {
    let device = skb::metadata(ctx).ifindex;
    let is_error_useless = if packet.ip().is_v4() {
        device == skb::LOOPBACK
    } else {
        packet.is_udp() && BRIDGES.get(Key::new(u32::BITS, device)).is_some()
    };
    if is_error_useless { encap::in_fragments() } else { None }
}

#[inline(never)]
fn note_attempt(ctx: &TcContext, packet: &PacketContext, slot: u32) {
    let Ok([a, b, c, d, .., header_length]) = skb::load::<9>(ctx, packet.transport.at + tcp::SEQUENCE_AT)
    else {
        return;
    };
    attempts::client_asks(
        &raw const packet.key,
        u32::from_ne_bytes([a, b, c, d]),
        header_length.into(),
        slot,
        packet.transport.now,
    );
    if maps::live_backend(slot).is_none() {
        attempts::client_knows(&raw const packet.key, attempt_state::REFUSED.into());
    }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn address_to_backend(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    slot: u32,
    backend: *const Backend,
) -> u32 {
    // SAFETY: the caller lends its context, and passes a reference. The verifier demands the check for null.
    let (Some(packet), Some(backend)) = (unsafe { (context::of_caller(packet), backend.as_ref()) }) else {
        return 0;
    };
    global::to_number(translate(&TcContext::new(skb), packet, slot, backend))
}

/// Addresses the packet to its backend, and puts the node's address in the client's place if the flow needs that.
#[inline(always)]
fn translate(
    ctx: &TcContext,
    packet: &mut PacketContext,
    slot: u32,
    backend: &Backend,
) -> Result<(), DropReason> {
    skb::set_hash(ctx, flow::quick_hash(&packet.key));
    let ethertype = packet.headers.ethernet.ethertype();
    let source = select::source_mac(backend, is_from_underlay(ctx));
    packet.headers.ethernet = ethernet::Header::new(backend.mac, source, ethertype);
    loopback::leave(ctx, packet)?;
    if packet.snat { snat::translate(ctx, packet, slot, backend) } else { Ok(()) }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn deliver_to_backend(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    port: *const Port,
    slot: u32,
) -> u32 {
    // SAFETY: the caller lends its context, and passes a reference. The verifier demands the check for null.
    global::to_number(match unsafe { (context::of_caller(packet), port.as_ref(), maps::backend(slot)) } {
        (Some(packet), Some(port), Some(backend)) => deliver(&TcContext::new(skb), packet, port, backend),
        _ => Err(DropReason::BackendGone),
    })
}

/// Delivers the packet to a backend on this node.
#[inline(always)]
fn deliver(
    ctx: &TcContext,
    packet: &mut PacketContext,
    port: &Port,
    backend: &Backend,
) -> Result<(), DropReason> {
    // A datagram that a backend has sent first has no flow until its answer, but an error may come in the answer's place.
    let is_awaited = packet.is_icmp_error() && outbound::waiting_backend(&packet.key, port) != 0;
    match backend::translate(ctx, packet, backend, port, &Address::NONE) {
        Err(DropReason::UnknownError) if is_awaited => rewrite::apply(ctx, packet)?,
        translated => translated?,
    }
    packet.headers.write(ctx)?;
    packet.receiver = backend.ifindex;
    skb::redirect_to_endpoint(ctx, backend.ifindex);
    Ok(())
}

/// Whether the client may use the port. Processes and endpoints of a node count as the node itself.
#[inline(always)]
fn is_allowed(packet: &PacketContext, port: &Port, from_this_host: bool) -> bool {
    match maps::node() {
        Some(node) if from_this_host => port::is_allowed(port, &node.vtep),
        _ => port::is_allowed(port, &packet.source().0),
    }
}

/// The id of the client's ban, or 0. As in [`is_allowed`], processes and endpoints of a node count as the node.
///
/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn ban_of_client(packet: *mut PacketContext, service: u32, from_this_host: bool) -> u32 {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return 0 };
    let client = match maps::node() {
        Some(node) if from_this_host => node.vtep.copy_by_words(),
        _ => packet.source().0,
    };
    bans::find_ban(&raw const client, service, packet.transport.now)
}

/// The slot of the packet's backend; 0 if there is none, [`BACKEND_GONE`], [`outbound::FOR_HOST`] or [`firewall::UNJUDGED`]. A flow
/// has SNAT, or not, for as long as it lives. A process of this host always gets it, because nothing else would bring the reply back here.
///
/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_backend(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    port: *const Port,
    from_this_host: bool,
) -> u32 {
    // SAFETY: the caller lends its context, and passes a reference. The verifier demands the check for null.
    let (Some(packet), Some(port)) = (unsafe { (context::of_caller(packet), port.as_ref()) }) else {
        return 0;
    };
    let is_admitted = skb::take_origin(&TcContext::new(skb), skb::FROM_FIREWALL);
    let asked = (loopback::replace(packet.ip().destination()), packet.transport.destination_port);
    packet.key = FlowKey::new(scope::INGRESS, 0, packet.transport.protocol, packet.source(), asked);
    let snat = port::has_snat(port) || from_this_host;
    let (slot, snat_port) = select::known_backend(&packet.key, &packet.transport, port, snat);
    if slot != 0 {
        (packet.snat, packet.snat_port) = (snat_port != 0, snat_port);
        return slot;
    }
    if held::is_held_in_tc(skb, packet, port) {
        return outbound::FOR_HOST;
    }
    // The answer to a backend's own datagram is no new client.
    if !is_admitted
        && is_judged(packet, port, from_this_host)
        && outbound::waiting_backend(&packet.key, port) == 0
    {
        return firewall::UNJUDGED;
    }
    (packet.snat, packet.snat_port) = (snat, 0);
    select::new_backend(&packet.key, &packet.transport, port, packet.snat, is_admitted)
}

/// Whether the host's firewall decides on the packet's flow.
#[inline(always)]
fn is_judged(packet: &PacketContext, port: &Port, from_this_host: bool) -> bool {
    firewall::screens(port) && !from_this_host && !packet.is_icmp_error()
}

/// Rejects a packet of a service that has no backend for it. `slot` is 0 or [`BACKEND_GONE`]; in the second case the flow ends.
#[inline(always)]
pub fn reject_without_backend(
    ctx: &TcContext,
    packet: &PacketContext,
    service: u32,
    slot: u32,
) -> Result<(), DropReason> {
    if packet.is_icmp_error() {
        return Err(DropReason::UnknownError);
    }
    if slot != BACKEND_GONE {
        return reject::service_packet(ctx, packet, service, DropReason::NoBackend);
    }
    flow_table::delete(&packet.key);
    if packet.key.scope == scope::INGRESS {
        select::delete_snat_entry(&packet.key, packet.transport.now);
    }
    reject::service_packet(ctx, packet, service, DropReason::BackendGone)
}
