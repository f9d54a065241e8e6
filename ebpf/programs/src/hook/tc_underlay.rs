//! Handles what arrives on the underlay device: decapsulates VXLAN for this node's VTEP and delivers it, does the same for
//! [directly routed](direct_routing) TCP, and leaves other packets to the published ports.
//!
//! The VXLAN device handles some VXLAN packets better, and [`super::tc_overlay`] receives them from there: fragments, IPv4 with
//! options, and packets that the kernel has merged or will cut, unless the destination endpoint itself receives them. Merged TCP
//! keeps the tunnel's marks here. The endpoint's own TCP never looks at them, but a device that the endpoint forwards to might. The
//! VXLAN device also handles bursts of UDP on older kernels, ARP, the packets of egress IPs, a client's fragment that would overtake the
//! earlier ones, and all packets if the host has IPsec policies for VXLAN.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::bpf_skb_ecn_set_ce;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::node_flag;
use overlay_abi::{Address, DropReason, Node};
use overlay_packet::{ethernet, ip, vxlan};

use super::peer;
use crate::packet::context::{self, PacketContext};
use crate::packet::global;
use crate::packet::headers::Headers;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::egress_ip;
use crate::tunnel::decap::{self, Inner, Kind};
use crate::tunnel::{direct_routing, echo, route_probe, wireguard};
use crate::{cache, maps, stage};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let Some(node) = maps::node() else { return Ok(Verdict::Pass) };
    if skb::is_in_vlan(ctx) {
        return Ok(Verdict::Pass);
    }
    if skb::take_origin(ctx, skb::FROM_ENDPOINT) {
        skb::accept(ctx);
        return Ok(Verdict::Pass);
    }
    if node.ipsec != 0 && skb::origin(ctx) != skb::FROM_FIREWALL {
        // Below IPsec's headers may be VXLAN, which the kernel will hand to the VXLAN device.
        skb::set_origin(ctx, skb::FROM_UNDERLAY);
    }
    // SAFETY: this is the start of a step of the program.
    let Some(packet) = (unsafe { context::get() }) else { return Ok(Verdict::Pass) };
    if packet.read(ctx, 0).is_err() {
        return Ok(Verdict::Pass);
    }
    if node.refuses_clear() {
        wireguard::refuse_clear(ctx, node, packet.ip())?;
    }
    if is_for_vtep(ctx, node, &packet.headers) {
        let vni = vxlan::vni(&udp_or_vxlan(ctx, &packet.headers, 1)?).ok_or(DropReason::NoVni)?;
        if vni == overlay_packet::echo::VNI {
            return echo::receive(ctx, packet.ip());
        }
        if vni == egress_ip::VNI {
            return Ok(leave_to_device(ctx));
        }
        // The kernel drops the packet if a policy demands IPsec.
        if node.ipsec != 0 {
            return Ok(Verdict::Pass);
        }
        return global::outcome_from_number(receive_vxlan(ctx.skb.skb, packet, vni));
    }
    if direct_routing::may_concern(node, packet.ip()) {
        match restore(ctx, packet)? {
            Verdict::Pass => {}
            decided => return Ok(decided),
        }
    }
    // On other uplinks, `tc_client` serves the clients.
    if node.flags & node_flag::UNDERLAY_CLIENTS != 0 && skb::metadata(ctx).ifindex == node.underlay_ifindex {
        return Ok(stage::ingress::or_pass(node));
    }
    Ok(Verdict::Pass)
}

/// Handles a segment if it belongs to direct routing, and lets it pass otherwise.
#[inline(never)]
fn restore(ctx: &TcContext, packet: &mut PacketContext) -> Outcome {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    if route_probe::read(ctx, node, packet.ip()).is_some() {
        return Ok(route_probe::answer(ctx));
    }
    let mut peer = Address::NONE;
    if !direct_routing::restore(ctx, node, packet, &mut peer)? {
        return Ok(Verdict::Pass);
    }
    let vni = packet.vni;
    match cache::receive_restored(ctx, packet, vni, &peer)? {
        Verdict::Pass => deliver_routed(ctx, packet, &peer),
        served => Ok(served),
    }
}

/// Not inlined, so that the cache has the stack to itself.
#[inline(never)]
fn deliver_routed(ctx: &TcContext, packet: &mut PacketContext, peer: &Address) -> Outcome {
    let vni = packet.vni;
    match decap::check(ctx, packet, 0, vni, peer)? {
        inner @ Inner { kind: Kind::EndpointToEndpoint, .. } => {
            peer::deliver(ctx, packet, &inner, (vni, peer), true)
        }
        // Only two endpoints make a pair.
        _ => Err(DropReason::NotOwner),
    }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn receive_vxlan(skb: *mut __sk_buff, packet: *mut PacketContext, vni: u32) -> u32 {
    // SAFETY: the caller lends its context.
    let packet = unsafe { context::of_caller(packet) }.ok_or(DropReason::NoNode);
    global::outcome_to_number(packet.and_then(|packet| decapsulate(&TcContext::new(skb), packet, vni)))
}

#[inline(always)]
fn decapsulate(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Outcome {
    let (peer, ecn, offset) = (packet.ip().source(), packet.ip().ecn(), inner_offset(packet.ip()));
    let inner = decap::check(ctx, packet, offset, vni, &peer);
    // tc_overlay counts what is wrong with a merged packet: there, it is one drop for each packet on the wire.
    if skb::is_gso(ctx) && !matches!(&inner, Ok(inner) if inner.is_merged_for_endpoint)
        || matches!(inner, Err(DropReason::NotIp)) && decap::may_be_shared_arp(packet, vni)
    {
        return Ok(leave_to_device(ctx));
    }
    let inner = inner?;
    if inner.kind == Kind::ClientToBackend && decap::follows_large_fragment(ctx, packet.ip(), offset, &peer) {
        return Ok(leave_to_device(ctx));
    }
    if ecn == ip::ecn::CE && inner.ecn == ip::ecn::NOT_ECT {
        return Err(DropReason::CongestionUnmarked);
    }
    match decap::remove_outer_headers(ctx, offset, packet.ip()) {
        Err(_) if decap::is_burst(ctx, packet.ip()) => return Ok(leave_to_device(ctx)),
        removed => removed?,
    }
    if ecn == ip::ecn::CE {
        mark_congestion(ctx, packet)?;
    }
    peer::deliver(ctx, packet, &inner, (vni, &peer), false)
}

#[inline(always)]
fn leave_to_device(ctx: &TcContext) -> Verdict {
    skb::set_origin(ctx, skb::FROM_UNDERLAY);
    Verdict::Pass
}

/// Gives the packet the congestion mark of its former outer header, in the frame and in the context.
#[inline(never)]
fn mark_congestion(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    packet.headers.write(ctx)?;
    // SAFETY: the context is valid.
    unsafe { bpf_skb_ecn_set_ce(ctx.skb.skb) };
    packet.read(ctx, 0)
}

/// Whether it is a plain UDP packet to the data port of this node's VTEP. A packet for another address is only forwarded by this
/// host, and one that is not plain is left to the VXLAN device. Not inlined, so that no part of the headers stays on the stack.
#[inline(never)]
fn is_for_vtep(ctx: &TcContext, node: &Node, headers: &Headers) -> bool {
    let header = &headers.ip;
    if header.protocol() != ip::protocol::UDP || header.is_later_fragment() {
        return false;
    }
    let port = udp_or_vxlan(ctx, headers, 0).map(|udp| vxlan::udp_destination(&udp));
    if port != Ok(node.data_port) || header.destination() != node.vtep {
        return false;
    }
    let fixed = if header.is_v4() { ip::V4_LEN } else { ip::V6_LEN };
    let is_plain = header.length() == fixed && !header.is_fragment();
    if !is_plain {
        skb::set_origin(ctx, skb::FROM_UNDERLAY);
    }
    is_plain
}

/// The offset of the inner frame of a plain packet.
#[inline(always)]
fn inner_offset(outer: &ip::Header) -> usize {
    if outer.is_v4() { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN }
}

/// The UDP header (0) or the VXLAN header behind it (1). Both have the same length.
#[inline(always)]
fn udp_or_vxlan(ctx: &TcContext, headers: &Headers, which: usize) -> Result<[u8; vxlan::LEN], DropReason> {
    match headers.v4_payload_start() {
        Some([udp @ .., _, _, _, _, _, _, _, _, _, _, _, _]) if which == 0 => Ok(*udp),
        Some([_, _, _, _, _, _, _, _, vxlan @ .., _, _, _, _]) => Ok(*vxlan),
        None => skb::load(ctx, ethernet::LEN + headers.ip.length() + which * vxlan::UDP_LEN),
    }
}
