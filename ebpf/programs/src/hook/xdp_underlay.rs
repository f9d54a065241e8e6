//! Published ports in XDP, before the kernel allocates memory for the packet: sends a client's packet to a backend on a peer, and
//! a peer's reply to a client ([`super::xdp_snat_reply`]). It drops the packets of clients that may not use the port.
//!
//! Only plain packets in common cases are handled here. All others pass to [`super::tc_underlay`], which handles every case, and
//! which also delivers to backends on this node.

use aya_ebpf::bindings::xdp_action;
use aya_ebpf::programs::XdpContext;
use overlay_abi::DropReason;
use overlay_abi::services::{Backend, FlowKey, Port, scope};
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip, vxlan};

use super::{xdp_snat_reply, xdp_vlan};
use crate::packet::outer::{self, Fields, Template};
use crate::packet::transport::Transport;
use crate::packet::xdp::{self, OldEnd, PlainIp};
use crate::service::{bans, firewall, held, port, select};
use crate::stage::report;
use crate::state::next_hop::{self, XDP_RENEWAL_INTERVAL};
use crate::state::{attempts, events, flow};
use crate::{atomic, clock, maps};

/// The offset of the IP header.
const IP_AT: usize = ethernet::LEN;

/// A client's packet to a published port.
#[repr(C)]
struct ClientPacket {
    /// It comes first, because an `Option` has its tag here, and the kernel refuses the BTF of a tag at another offset.
    v4: bool,
    ecn: u8,
    /// The length of the IP packet, as its header gives it.
    length: u16,
    key: FlowKey,
    transport: Transport,
    port: &'static Port,
}

#[inline(always)]
pub fn run(ctx: &XdpContext) -> xdp_action::Type {
    let Some(tag) = xdp_vlan::remove_tag(ctx) else { return xdp_action::XDP_PASS };
    report::before_xdp(ctx);
    let action = forward(ctx);
    // tc reports the packets that pass.
    if action != xdp_action::XDP_PASS {
        report::after_xdp(ctx, action != xdp_action::XDP_DROP);
    }
    xdp_vlan::restore_tag(ctx, tag, action)
}

#[inline(always)]
pub fn forward(ctx: &XdpContext) -> xdp_action::Type {
    // Each address family has its own copy of the code, because the compiler knows most bytes of an IPv4 address.
    match xdp::load(ctx, 12).map(u16::from_be) {
        Some(ethernet::IPV4) if xdp_snat_reply::is_vxlan(ctx, true) => xdp_snat_reply::forward4(ctx),
        Some(ethernet::IPV6) if xdp_snat_reply::is_vxlan(ctx, false) => xdp_snat_reply::forward6(ctx),
        Some(ethernet::IPV4) => send_to_backend4(ctx),
        Some(ethernet::IPV6) => send_to_backend6(ctx),
        _ => xdp_action::XDP_PASS,
    }
}

/// Sends a client's IPv4 packet to its backend. Not inlined, so that each address family has the stack to itself.
#[inline(never)]
fn send_to_backend4(ctx: &XdpContext) -> xdp_action::Type {
    read4(ctx).and_then(|packet| send_to_backend(ctx, &packet)).unwrap_or(xdp_action::XDP_PASS)
}

#[inline(never)]
fn send_to_backend6(ctx: &XdpContext) -> xdp_action::Type {
    read6(ctx).as_ref().and_then(|packet| send_to_backend(ctx, packet)).unwrap_or(xdp_action::XDP_PASS)
}

#[inline(always)]
fn send_to_backend(ctx: &XdpContext, packet: &ClientPacket) -> Option<xdp_action::Type> {
    if !port::is_allowed(packet.port, &packet.key.source) {
        return Some(exclude(ctx, packet, 0));
    }
    let may_go_on = |seen| bans::have_admitted(seen) || ban(packet) == 0;
    let (slot, snat_port) = if !port::has_snat(packet.port)
        && let Some(slot) = select::steady_backend(&packet.key, &packet.transport, may_go_on)
    {
        (slot, 0)
    } else if let ban @ 1.. = ban(packet) {
        return Some(exclude(ctx, packet, ban));
    } else {
        select_backend(ctx, packet)
    };
    let backend = maps::live_backend(slot)?;
    let length = usize::from(packet.length);
    if backend.ifindex != 0 || length > usize::from(backend.mtu) || !xdp::has_length(ctx, IP_AT + length) {
        return None;
    }
    let node = maps::node()?;
    let next_hop = next_hop::to_peer(node, &backend.vtep, packet.transport.now, XDP_RENEWAL_INTERVAL)?;
    if packet.transport.opens() {
        note_attempt(ctx, packet, slot);
    }
    let room = if node.vtep.is_v4() { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN };
    // Some drivers leave no room in front of a packet. tc must then get the packet as it came.
    if !xdp::move_start(ctx, -(room as i32)) {
        return None;
    }
    if snat_port != 0 && !(owns_port(packet, snat_port) && translate(ctx, packet, snat_port, room)) {
        xdp::move_start(ctx, room as i32);
        return None;
    }
    let encapped = match room == vxlan::OUTER4_LEN {
        true => encap::<true>(ctx, backend, packet, next_hop.headers()),
        false => encap::<false>(ctx, backend, packet, next_hop.headers()),
    };
    if !encapped {
        events::count_drop(DropReason::EncapFailed);
        return Some(xdp_action::XDP_DROP);
    }
    maps::count_packets(slot, 1, length as u64);
    Some(next_hop::transmit_from_xdp(node, next_hop.device()))
}

/// Whether the packet is for an address of this host, at which no process [holds](held) the port.
#[inline(always)]
fn is_for_service(ctx: &XdpContext, packet: &ClientPacket) -> bool {
    maps::is_host_address(packet.key.destination)
        && !held::is_held_in_xdp(ctx.ctx, &raw const packet.key, packet.port, packet.transport.opens())
}

/// The id of the client's ban, or 0.
#[inline(always)]
fn ban(packet: &ClientPacket) -> u32 {
    if bans::exist() {
        bans::find_ban(&raw const packet.key.source, packet.port.service, packet.transport.now)
    } else {
        0
    }
}

/// Drops the packet of a client that may not use the port, unless it is for the host, or the host only forwards it. `ban` is the id of its ban, or 0.
#[inline(never)]
fn exclude(ctx: &XdpContext, packet: &ClientPacket, ban: u32) -> xdp_action::Type {
    if !is_for_service(ctx, packet) || !xdp::has_length(ctx, IP_AT + usize::from(packet.length)) {
        return xdp_action::XDP_PASS;
    }
    if ban == 0 {
        maps::count_service_drop(packet.port.service, DropReason::NotAllowed);
    } else {
        bans::count_drop(packet.port.service, ban);
    }
    events::count_drop(if ban == 0 { DropReason::NotAllowed } else { DropReason::Banned });
    xdp_action::XDP_DROP
}

#[inline(always)]
fn note_attempt(ctx: &XdpContext, packet: &ClientPacket, slot: u32) -> Option<u32> {
    let start = IP_AT + if packet.v4 { ip::V4_LEN } else { ip::V6_LEN };
    let header_length: u8 = xdp::load(ctx, start + tcp::FLAGS_AT - 1)?;
    let [sequence, _] = packet.transport.numbers;
    Some(attempts::client_asks(
        &raw const packet.key,
        sequence,
        header_length.into(),
        slot,
        packet.transport.now,
    ))
}

/// Reads a plain TCP or UDP packet to a published port.
#[inline(always)]
fn read4(ctx: &XdpContext) -> Option<ClientPacket> {
    read(ctx, xdp::ip4(ctx, IP_AT)?, IP_AT + ip::V4_LEN)
}

/// Parses a client's IPv6 packet. Not inlined, so that its copies of the addresses do not stay on the stack.
#[inline(never)]
fn read6(ctx: &XdpContext) -> Option<ClientPacket> {
    read(ctx, xdp::ip6(ctx, IP_AT)?, IP_AT + ip::V6_LEN)
}

#[inline(always)]
fn read(ctx: &XdpContext, header: PlainIp, transport_at: usize) -> Option<ClientPacket> {
    if !matches!(header.protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return None;
    }
    let [from, to] = xdp::ports(ctx, transport_at)?;
    let port = port::published(header.protocol, &(header.destination.copy_by_words(), to))?;
    let ends = ((header.source, from), (header.destination, to));
    let key = FlowKey::new(scope::INGRESS, 0, header.protocol, ends.0, ends.1);
    let transport = xdp::transport(ctx, transport_at, &key, clock::now())?;
    Some(ClientPacket {
        key,
        transport,
        ecn: header.ecn,
        v4: header.v4,
        length: header.total.try_into().ok()?,
        port,
    })
}

/// The slot of the backend that the flow already has, or of a new one; and the port that SNAT has given to the client, or 0.
#[inline(always)]
fn select_backend(ctx: &XdpContext, packet: &ClientPacket) -> (u32, u16) {
    let snat = port::has_snat(packet.port);
    let known = if !snat && select::is_new_at_a_glance(&packet.key, &packet.transport, packet.port) {
        (0, 0)
    } else {
        let packet = atomic::opaque(packet);
        select::known_backend(&packet.key, &packet.transport, packet.port, snat)
    };
    match known {
        // tc finds the port for a new flow with SNAT, and asks the host's firewall.
        (0, _) if !snat && !firewall::screens(packet.port) && is_for_service(ctx, packet) => {
            (select::new_backend(&packet.key, &packet.transport, packet.port, false, false), 0)
        }
        known => known,
    }
}

/// Puts this node's address and `port` in the client's place, in the frame that begins after `room` bytes.
///
/// Not inlined, so that its data is on the stack only with SNAT.
#[inline(never)]
fn translate(ctx: &XdpContext, packet: &ClientPacket, port: u16, room: usize) -> bool {
    let key = &packet.key;
    let (v4, udp) = (packet.v4, key.protocol == ip::protocol::UDP);
    let client = OldEnd { is_destination: false, address: &key.source, port: key.source_port };
    xdp::rewrite(ctx, room + ethernet::LEN, (v4, udp), client, &key.destination, port)
}

/// Updates the flow of the replies to `port`. False if another client has that port by now; tc finds another one then.
#[inline(never)]
fn owns_port(packet: &ClientPacket, port: u16) -> bool {
    let key = &packet.key;
    // The lookup of the backend has updated the flow.
    if port == key.source_port {
        return true;
    }
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { select::find_snat_reply(key, port, packet.transport.now) }) else {
        return false;
    };
    flow::track(flow, &packet.transport);
    true
}

/// Writes the outer headers and a new inner Ethernet header into the room in front of the packet.
#[inline(always)]
fn encap<const V4: bool>(
    ctx: &XdpContext,
    backend: &Backend,
    packet: &ClientPacket,
    template: &Template,
) -> bool {
    let room = if V4 { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN };
    let start = ctx.data();
    if start + room + ethernet::LEN > ctx.data_end() {
        return false;
    }
    // SAFETY: the headers lie between the packet's start and end. The comparison proves it to the verifier.
    unsafe { outer::copy::<V4>(template, start as *mut u8) };
    let fields = Fields {
        ecn: packet.ecn,
        source_port: vxlan::source_port(flow::quick_hash(&packet.key)),
        vni: backend.vni,
        inner_length: IP_AT + usize::from(packet.length),
    };
    let ethertype = if packet.v4 { ethernet::IPV4 } else { ethernet::IPV6 };
    let inner = ethernet::Header::new(backend.mac, select::source_mac(backend, true), ethertype);
    outer::patch::<V4>(template, &fields, &inner, |at, word| {
        // SAFETY: every offset is within the headers that were just written.
        unsafe { *((start + at) as *mut u16) = word };
    });
    true
}
