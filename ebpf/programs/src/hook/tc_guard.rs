//! Guards the data port: only the data path itself may send VXLAN or route directly, and it marks its packets. From these, the program also learns
//! next hops. The agent's echo requests arrive here without a next hop, and leave by the same route as endpoints' packets.
//!
//! The program sees every packet that the host sends, so it passes each on at the first sign that it is of no interest.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, Node, mark_for_tunnel, mark_to_probe, mark_to_route};
use overlay_packet::{ethernet, ip, vxlan};

use crate::maps;
use crate::packet::context;
use crate::packet::extension::{self, UpperLayer};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::{egress_ip, outbound};
use crate::state::next_hop;
use crate::tunnel::{direct_routing, route_probe, wireguard};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let Some(node) = maps::node() else { return Ok(Verdict::Pass) };
    let mark = skb::metadata(ctx).mark;
    if mark == node.mark || mark == next_hop::mark_with_next_hop(node) {
        if mark == node.mark {
            next_hop::learn(ctx, node);
        }
        // Other programs and rules must not mistake this mark for their own.
        ctx.set_mark(0);
        return Ok(Verdict::Pass);
    }
    if node.sends_into_tunnel() && mark == mark_for_tunnel(node.mark) {
        return Err(DropReason::NoTunnel);
    }
    if mark == mark_to_probe(node.mark) {
        return Ok(route_probe::begin(ctx));
    }
    // SAFETY: this is the start of a step of the program.
    let Some(packet) = (unsafe { context::get() }) else { return Ok(Verdict::Pass) };
    if mark == mark_to_route(node.mark) {
        packet.read(ctx, 0)?;
        next_hop::transmit_to_peer(ctx, node, &packet.ip().destination())?;
        return Ok(Verdict::Redirect);
    }
    if packet.read(ctx, 0).is_err() {
        return Ok(Verdict::Pass);
    }
    if direct_routing::is_reserved(ctx, node, packet.ip()) {
        return Err(DropReason::ForeignSender);
    }
    if skb::origin(ctx) == skb::FOR_EGRESS_IP {
        egress_ip::check_leaving(ctx, packet)?;
        outbound::note_for_host(ctx, packet);
        if egress_ip::is_udp_keepalive(packet.ip()) {
            return Ok(Verdict::Consumed);
        }
    }
    check::<{ ethernet::LEN }>(ctx, node, packet.ip())
}

/// Drops another sender's packet if it is for a peer's data port. Its IP header is at the offset `START`.
#[inline(always)]
pub fn check<const START: usize>(ctx: &TcContext, node: &Node, header: &ip::Header) -> Outcome {
    // Later fragments may pass: without the first one, the receiver never reassembles the packet.
    let at = match extension::upper_layer_at::<START>(ctx, header)? {
        Some(UpperLayer { protocol: ip::protocol::UDP, at }) => at,
        Some(UpperLayer { protocol: ip::protocol::ICMP | ip::protocol::ICMPV6, at })
            if node.sends_into_tunnel() && wireguard::quotes_vxlan(ctx, node, header.is_v4(), at) =>
        {
            return Err(DropReason::InClear);
        }
        _ => return Ok(Verdict::Pass),
    };
    match skb::load(ctx, at) {
        // Other hosts may use the same port for something else.
        Ok(udp)
            if vxlan::udp_destination(&udp) == node.data_port
                && maps::vtep(header.destination()).is_some() =>
        {
            Err(DropReason::ForeignSender)
        }
        _ => Ok(Verdict::Pass),
    }
}
