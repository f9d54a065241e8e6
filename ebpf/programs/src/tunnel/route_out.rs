//! Sends packets out of the overlay.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, node_local};

use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::{global, skb};
use crate::state::next_hop::{self, ClientNextHop, TC_RENEWAL_INTERVAL};
use crate::state::route;
use crate::tunnel::host;

/// Sends a packet after NAT to the host that it is for, as a router does, or to a process or an endpoint of this host.
#[inline(always)]
pub fn send(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    global::from_number(send_outside(ctx.skb.skb, packet))
}

/// See [`global`].
#[unsafe(no_mangle)]
extern "C" fn send_outside(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: `send` passes a mutable reference. The verifier demands the check for null.
    match unsafe { packet.as_mut() } {
        Some(packet) => global::to_number(route(&TcContext::new(skb), packet)),
        None => 0,
    }
}

#[inline(always)]
fn route(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    let next_hop = find_next_hop(packet);
    let (from, to) = (&packet.ip().source(), &packet.ip().destination());
    // This host's own addresses never have a next hop, so packets with one are spared the lookup.
    if next_hop.is_none() && (maps::is_host_address(*to) || to.is_loopback()) {
        packet.headers.ethernet.set_macs(&[0; 6]);
        packet.headers.write(ctx)?;
        // The reply must come in by the device that leads to its source: the host may check that (`rp_filter`).
        let device = route::device_unless_local(ctx, to, from);
        if device != 0 && node.is_uplink(device) {
            skb::set_origin(ctx, skb::FROM_ENDPOINT);
            skb::redirect_to_ingress(device);
        } else {
            skb::redirect_to_ingress(skb::LOOPBACK);
        }
        return Ok(());
    }
    if next_hop.is_none() && node_local::ifindex(to).is_some() {
        skb::redirect_to_endpoint(ctx, host::readdress(ctx, packet)?);
        return Ok(());
    }
    // Only the data path itself may send VXLAN.
    if packet.is_udp() && packet.transport.destination_port == node.data_port {
        return Err(DropReason::ForeignSender);
    }
    packet.decrement_hop_limit()?;
    if let Some(hop) = next_hop {
        packet.headers.ethernet.set_macs(&hop.headers().get());
        packet.headers.write(ctx)?;
        next_hop::transmit(ctx, node, hop.device());
        return Ok(());
    }
    packet.headers.write(ctx)?;
    match route::device(ctx, from, to) {
        0 => return Err(DropReason::NoRoute),
        uplink if node.is_uplink(uplink) => next_hop::transmit_by_route(ctx, node, uplink),
        other => next_hop::transmit_through(ctx, other),
    }
    Ok(())
}

/// Returns the next hop to the client. Not inlined: on Linux 6.1, the stack of [`route`] has no room for the lookup.
#[inline(never)]
fn find_next_hop(packet: &PacketContext) -> Option<&'static ClientNextHop> {
    let ends = [packet.ip().source(), packet.ip().destination()];
    next_hop::to_client(&ends, packet.transport.now, TC_RENEWAL_INTERVAL)
}
