//! Keeps an endpoint's connections to one port of a backend apart. The endpoint's kernel takes the backend's own address and its
//! virtual addresses for different hosts, and so may give connections to them the same source port. The backend would see one
//! connection.
//!
//! The earlier connection keeps its port. The later one gets another, which a flow in [`scope::SAME_PORT`] remembers. Its replies
//! have a flow in [`scope::VIP_REPLY`], also if it is direct.
//!
//! A connection that has ended gives its port up. If the backend still remembers it in TIME-WAIT and refuses the SYN, the client's
//! kernel answers with a reset, which ends that state, and repeats the SYN at once (RFC 9293, section 3.5.1).
//!
//! In this module, `packet.key` is the key of the connection's replies, and `packet.flow` their flow. See [`global`] for the
//! functions without a mangled name.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::{Backend, Flow, FlowKey, scope, state};
use overlay_abi::{Address, DropReason};
use overlay_packet::ip;

use super::backend;
use crate::clock::{SECOND, since};
use crate::maps;
use crate::packet::context::{self, Change, End, PacketContext};
use crate::packet::transport::{Part, Transport};
use crate::packet::{global, rewrite, skb};
use crate::state::nat::Ports;
use crate::state::{direct, events, flow, flow_table, fragment};

/// The ports that connections get. Linux chooses none of them by itself, unless it is told to.
const PORTS: Ports = Ports { first: 1024, last: 32_767 };
/// The ports that connections get in place of one that needs privileges. Servers such as NFS demand such a port.
const PRIVILEGED_PORTS: Ports = Ports { first: 600, last: 1023 };
const PORT_TRIES: u32 = 16;
/// How long a closed connection keeps its port, because an end may still repeat lost segments.
const CLOSING_TIME: u64 = SECOND;

/// Whether the flow table may have flows in [`scope::VIP_REPLY`] that are in use. A direct connection keeps its port after the last
/// virtual address has gone.
#[inline(always)]
pub fn has_translations() -> bool {
    maps::has_vips() || flow_table::has_moved_ports()
}

/// Gives a packet for a virtual address the backend's address, and another source port if its connection needs one.
#[inline(always)]
pub fn translate_to_backend(
    ctx: &TcContext,
    packet: &mut PacketContext,
    backend: &Backend,
) -> Result<(), DropReason> {
    prepare_vip_change(ctx, packet, backend)?;
    if packet.shares_port {
        global::from_number(find_port_for_endpoint(ctx.skb.skb, packet))?;
    }
    rewrite::apply(ctx, packet)?;
    if packet.shares_port { change_source_port(ctx, packet) } else { Ok(()) }
}

/// Gives a packet for another endpoint another source port if its connection needs one. Returns whether it has; the headers must be
/// written then. An endpoint without flows pays the reading of one number.
#[inline(always)]
pub fn translate_direct(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Result<bool, DropReason> {
    if !flow_table::has_flows(skb::metadata(ctx).ifindex) || !direct_needs_port(ctx.skb.skb, packet, vni) {
        return Ok(false);
    }
    global::from_number(find_port_for_endpoint(ctx.skb.skb, packet))?;
    change_source_port(ctx, packet).map(|()| true)
}

#[inline(never)]
fn change_source_port(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    rewrite::change_port(ctx, packet, End::Source, packet.snat_port)
}

/// Fills in the change of the destination, and stores or updates the flow of the replies to the connection's own port. If that port
/// is another connection's, it sets `packet.shares_port` instead.
#[inline(never)]
fn prepare_vip_change(
    ctx: &TcContext,
    packet: &mut PacketContext,
    backend: &Backend,
) -> Result<(), DropReason> {
    let address = if packet.ip().is_v4() { &backend.ip4 } else { &backend.ip6 };
    if address.is_none() {
        return Err(DropReason::NoBackend);
    }
    let port = packet.transport.destination_port;
    packet.change = Change { end: End::Destination, address: address.copy_by_words(), port };
    packet.shares_port = false;
    set_key(packet, backend.vni, address);
    // SAFETY: the copy is not used after the next call of the flow table.
    if let Some(replies) = unsafe { flow_table::find(&packet.key, packet.transport.now) }
        && backend::is_of_connection(replies, &packet.destination(), 0)
    {
        if !flow::is_reopened(replies, &packet.transport) {
            flow::track(replies, &packet.transport);
            return Ok(());
        }
        replies.delete();
    }
    packet.snat_port = known_port(packet);
    if packet.snat_port == 0 && packet.is_icmp_error() {
        return Err(DropReason::UnknownError);
    }
    draft_flow(packet, backend::resets_to_hold(backend, scope::VIP_REPLY));
    let own = packet.transport.source_port;
    packet.shares_port = packet.snat_port != 0 || !take_port_for_endpoint(ctx.skb.skb, packet, own);
    Ok(())
}

/// Whether the connection has got another port, or needs one now.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn direct_needs_port(skb: *mut __sk_buff, packet: *mut PacketContext, vni: u32) -> bool {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return false };
    let ctx = &TcContext::new(skb);
    let may_open = packet.ip().protocol() != ip::protocol::TCP || packet.headers.may_open_or_reset(ctx);
    if !(flow_table::has_moved_ports() || may_open && maps::has_vips())
        || !fragment::read_transport(ctx, packet, vni)
        || packet.transport.part == Part::LaterFragment
    {
        return false;
    }
    let address = packet.ip().destination();
    set_key(packet, vni, &address);
    packet.snat_port = known_port(packet);
    if packet.snat_port == 0 && !opens_on_taken_port(packet) {
        return false;
    }
    packet.endpoint = skb::metadata(ctx).ifindex;
    draft_flow(packet, 0);
    true
}

/// Whether the packet may open a direct connection, and a flow has its port.
#[inline(always)]
fn opens_on_taken_port(packet: &PacketContext) -> bool {
    let transport = &packet.transport;
    let may_open = transport.opens() || packet.is_udp() && direct::note_datagram(&packet.key, transport.now);
    if !may_open {
        return false;
    }
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { flow_table::find_expecting(&packet.key, transport.now, false) } {
        Some(other) if keeps_port(other, transport) => return true,
        Some(other) => other.delete(),
        None => {}
    }
    false
}

#[inline(always)]
fn set_key(packet: &mut PacketContext, vni: u32, server: &Address) {
    let server = (server.copy_by_words(), packet.transport.destination_port);
    packet.key = FlowKey::new(scope::VIP_REPLY, vni, packet.transport.protocol, server, packet.source());
}

#[inline(never)]
fn draft_flow(packet: &mut PacketContext, resets_to_hold: u8) {
    packet.flow = flow::new(&packet.transport, (0, 0), packet.destination());
    (packet.flow.endpoint, packet.flow.resets_to_hold) = (packet.endpoint, resets_to_hold);
}

/// The port that the packet's connection has got, or 0.
#[inline(always)]
fn known_port(packet: &PacketContext) -> u16 {
    if flow_table::has_moved_ports() { backend::known_port(packet) } else { 0 }
}

/// Updates the flow of the replies to the port in `packet.snat_port`. If there is no such port, or it is lost, it finds one.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_port_for_endpoint(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return 0 };
    let (own, known) = (packet.transport.source_port, packet.snat_port);
    packet.flow.client_port = own;
    if packet.is_icmp_error() || known != 0 && take_port_for_endpoint(skb, packet, known) {
        return 0;
    }
    packet.key.destination_port = own;
    let hash = flow::quick_hash(&packet.key);
    let ports = if own < PORTS.first { PRIVILEGED_PORTS } else { PORTS };
    let is_found = (0..PORT_TRIES).any(|n| take_port_for_endpoint(skb, packet, ports.nth(hash, n)));
    if is_found {
        draft_port(packet);
    }
    let is_stored = is_found && flow_table::put(&packet.key, &packet.flow);
    global::to_number(if is_stored { Ok(()) } else { Err(DropReason::NoPort) })
}

/// Replaces the key and the flow of the replies by those that remember the port.
#[inline(never)]
fn draft_port(packet: &mut PacketContext) {
    packet.snat_port = packet.key.destination_port;
    packet.key = backend::same_port_key(packet);
    packet.flow = flow::new(&packet.transport, (0, 0), (packet.source().0, packet.snat_port));
    packet.flow.endpoint = packet.endpoint;
}

/// Stores or updates the flow of the replies to this port. False if another connection has the port.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn take_port_for_endpoint(skb: *mut __sk_buff, packet: *mut PacketContext, port: u16) -> bool {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return false };
    let ctx = &TcContext::new(skb);
    packet.key.destination_port = port;
    // SAFETY: the copy is not used after the next call of the flow table.
    if let Some(found) = unsafe { flow_table::find(&packet.key, packet.transport.now) } {
        let is_own = is_own(found, &packet.flow);
        if is_own && !flow::is_reopened(found, &packet.transport) {
            flow::track(found, &packet.transport);
            return true;
        } else if !is_own && keeps_port(found, &packet.transport) {
            return false;
        }
        found.delete();
    }
    if is_used_directly(ctx, packet) {
        return false;
    }
    if !flow_table::claim(&packet.key, &packet.flow) {
        // Another CPU was faster, or the table has no room. In the second case, no other port is better.
        // SAFETY: the copy is not used after the next call of the flow table.
        return unsafe { flow_table::find(&packet.key, packet.transport.now) }
            .is_none_or(|it| is_own(it, &packet.flow));
    }
    // A direct connection may have begun on another CPU meanwhile, and have missed the flow.
    let is_lost = is_used_directly(ctx, packet);
    if is_lost {
        flow_table::delete(&packet.key);
    }
    !is_lost
}

#[inline(always)]
fn is_own(found: &Flow, own: &Flow) -> bool {
    backend::is_of_connection(found, &(own.address, own.port), own.client_port)
}

/// Whether a flow keeps the packet's connection from its port. A trace knows its probe by the port, so the probe takes that from
/// what an earlier probe may have left.
#[inline(always)]
fn keeps_port(other: &Flow, transport: &Transport) -> bool {
    if flow::has_ended(other) {
        return other.state != state::RST && since(other.seen, transport.now) < CLOSING_TIME;
    }
    let is_connected = transport.protocol == ip::protocol::TCP && other.state != state::SYN;
    is_connected || !events::is_probe(transport.source_port)
}

/// Whether the backend sees a direct connection from the key's port.
#[inline(always)]
fn is_used_directly(ctx: &TcContext, packet: &PacketContext) -> bool {
    /// Not inlined, so that its copies of the addresses do not stay on the stack.
    #[inline(never)]
    fn key_of_requests(replies: &FlowKey) -> Option<&'static FlowKey> {
        let client = (replies.destination, replies.destination_port);
        let server = (replies.source, replies.source_port);
        flow_table::keep(FlowKey::new(scope::SAME_PORT, replies.vni, replies.protocol, client, server))
    }
    let transport = &packet.transport;
    !(packet.is_udp() && events::is_probe(transport.source_port))
        && direct::exists(ctx, &packet.key, transport.now)
        // SAFETY: the copy is not used after the next call of the flow table.
        && key_of_requests(&packet.key).and_then(|key| unsafe { flow_table::find(key, transport.now) }).is_none()
}
