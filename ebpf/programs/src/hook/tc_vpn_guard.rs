//! Guards the data port on a VPN that leads to peers, as [`super::tc_guard`] does on a network card. Packets have no Ethernet
//! headers here, so there are no next hops to learn. It runs on the tunnel, too.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, mark_for_tunnel, mark_to_route};
use overlay_packet::ethernet;

use super::tc_guard;
use crate::maps;
use crate::packet::context;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::route;
use crate::tunnel::{translate, wireguard};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a step of the program.
    let (Some(node), Some(packet)) = (maps::node(), unsafe { context::get() }) else {
        return Ok(Verdict::Pass);
    };
    let (mark, tunnel) = (skb::metadata(ctx).mark, route::this_tunnel(ctx));
    let is_for_tunnel = mark == mark_for_tunnel(node.mark);
    if is_for_tunnel && tunnel.is_none() && node.sends_into_tunnel() {
        return Err(DropReason::NoTunnel);
    }
    if mark == mark_to_route(node.mark) && node.sends_into_tunnel() {
        ctx.set_mark(node.mark);
        return Ok(skb::redirect_to(route::tunnel_device()));
    }
    if let Some(tunnel) = tunnel {
        if mark == node.mark {
            wireguard::offer(ctx, node, &mut packet.headers.ip)?;
        } else if translate::is_translated(ctx) {
            return Err(DropReason::ForeignSender);
        }
        wireguard::send(ctx, node, tunnel, &mut packet.headers.ip)?;
    }
    if mark == node.mark || is_for_tunnel && tunnel.is_some() {
        ctx.set_mark(0);
        return Ok(Verdict::Pass);
    }
    let v4 = skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be());
    if !skb::load_ip_header(ctx, 0, v4, &mut packet.headers.ip) {
        return Ok(Verdict::Pass);
    }
    tc_guard::check::<0>(ctx, node, packet.ip())
}
