//! Carries TCP between two endpoints as plain IP, if their nodes share a link. A NIC that cannot segment VXLAN segments that.
//!
//! The sender replaces the endpoints' MAC addresses by the nodes', and the receiver puts them back. That takes the place of VXLAN's
//! headers and of nothing else: NAT, policies and the checks of [`super::decap`] see the same frames in both formats. The receiver
//! knows the network and the sending node from the pair's [probes](route_probe), and a pair without a recent proof stays in VXLAN.
//!
//! The functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.

use aya_ebpf::programs::TcContext;
use overlay_abi::events::PacketSummary;
use overlay_abi::notes::Count;
use overlay_abi::{Address, DropReason, Node};
use overlay_packet::route_probe::HOP_LIMIT;
use overlay_packet::{ethernet, ip};

use super::route_probe::{self, is_from_peer, macs, swapped};
use crate::clock;
use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::shared::field;
use crate::state::{direct_routes, next_hop, notes};

/// Whether the packet may belong to direct routing. A peer goes on for a moment after this node has lost the setting, and the host must
/// not get its segments: it would forward them to its router.
#[inline(never)]
pub fn may_concern(node: &Node, header: &ip::Header) -> bool {
    (node.routes_directly() || notes::read(Count::Probed) != 0) && is_plain_tcp(header)
}

/// Whether the packet is of the kind that may route directly: TCP without IP options or extension headers, and no fragment.
#[inline(always)]
fn is_plain_tcp(header: &ip::Header) -> bool {
    header.protocol() == ip::protocol::TCP
        && (!header.is_v4() || header.length() == ip::V4_LEN && !header.is_fragment())
}

/// Redirects the packet with the headers in its context to a peer. It passes if it needs VXLAN.
#[inline(always)]
pub fn send(ctx: &TcContext, node: &Node, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    let (header, now) = (packet.ip(), packet.transport.now);
    // An endpoint must not be able to send a probe.
    if !is_plain_tcp(header) || header.hop_limit() == HOP_LIMIT {
        return Ok(Verdict::Pass);
    }
    let Some(route) = direct_routes::slot(&header.source(), &header.destination()) else {
        return Ok(Verdict::Pass);
    };
    let is_own = route.has_ends(&header.source(), &header.destination())
        && field!(route.pair.vni).get() == vni
        && field!(route.pair.vtep).equals(peer)
        && field!(route.pair.endpoint_macs).equals(&macs(&packet.headers.ethernet));
    if route.is_due(now) && (is_own || route.is_free(now)) {
        route_probe::ask_for_probe(ctx.skb.skb, packet, vni, peer);
    }
    if !is_own || !route.is_proven(now) {
        return Ok(Verdict::Pass);
    }
    packet.headers.ethernet.set_macs(&field!(route.pair.node_macs).get());
    packet.headers.write(ctx)?;
    next_hop::transmit(ctx, node, field!(route.pair.device).get());
    Ok(Verdict::Redirect)
}

/// Turns a [plain segment](is_plain_tcp) into the frame that VXLAN would have carried, and sets its network in the context and the
/// peer that has sent it. False if it is not of a pair that routes directly, or has not come from that pair's peer.
#[inline(always)]
pub fn restore(
    ctx: &TcContext,
    node: &Node,
    packet: &mut PacketContext,
    peer: &mut Address,
) -> Result<bool, DropReason> {
    let (header, now) = (packet.ip(), clock::now());
    let Some(route) = direct_routes::find(&header.destination(), &header.source(), now) else {
        return Ok(false);
    };
    if !route.accepts(now)
        || !is_from_peer(ctx, field!(route.pair.device).get(), field!(route.pair.node_macs).get())
    {
        return Ok(false);
    }
    if node.refuses_clear() {
        return Err(DropReason::InClear);
    }
    field!(route.pair.vtep).copy_to(peer);
    packet.vni = field!(route.pair.vni).get();
    skb::store(ctx, 0, &swapped(field!(route.pair.endpoint_macs).get())).map(|()| true)
}

/// Whether a peer would take a packet that leaves this host for one of the data path. Only that may send such packets, as with VXLAN.
#[inline(never)]
pub fn is_reserved(ctx: &TcContext, node: &Node, header: &ip::Header) -> bool {
    may_concern(node, header)
        && (direct_routes::find(&header.source(), &header.destination(), clock::now()).is_some()
            || route_probe::read(ctx, node, header).is_some())
}

/// Makes the summary of a directly routed packet the same as that of VXLAN, and leaves others as they are.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn restore_routed_summary(summary: *mut PacketSummary, is_leaving: u32) -> bool {
    // SAFETY: the caller passes a mutable reference. The verifier demands the check for null.
    unsafe { summary.as_mut() }.and_then(|summary| restore_summary(summary, is_leaving != 0)).is_some()
}

#[inline(always)]
fn restore_summary(summary: &mut PacketSummary, is_leaving: bool) -> Option<()> {
    let PacketSummary { source, destination, .. } = &*summary;
    let (local, remote) = if is_leaving { (source, destination) } else { (destination, source) };
    let route = direct_routes::find(local, remote, clock::now())?;
    let oriented = |macs| if is_leaving { macs } else { swapped(macs) };
    let mut link = ethernet::Header::new(summary.destination_mac, summary.source_mac, 0);
    field!(route.pair.node_macs).equals(&oriented(macs(&link))).then_some(())?;
    link.set_macs(&oriented(field!(route.pair.endpoint_macs).get()));
    (summary.destination_mac, summary.source_mac) = (link.destination, link.source);
    field!(route.pair.vtep).copy_to(&mut summary.peer);
    (summary.vni, summary.is_direct) = (field!(route.pair.vni).get(), 1);
    Some(())
}
