//! Carries TCP between two endpoints as plain IP, if their nodes share a link. A NIC that cannot segment VXLAN segments that.
//!
//! The sender replaces the endpoints' MAC addresses by the nodes', and the receiver puts them back. That takes the place of VXLAN's
//! headers and of nothing else: NAT, policies and the checks of [`super::decap`] see the same frames in both formats. The receiver
//! knows the network and the sending node from the pair's [probes](route_probe), and a pair without a recent proof stays in VXLAN.
//!
//! A probe proves nothing about a connection's port. So only the new data of busy [`streams`] goes this way, whose loss the sender sees.
//! Handshakes, bare ACKs and retransmissions take VXLAN.
//!
//! The functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.

use aya_ebpf::bindings::{__sk_buff, BPF_F_RECOMPUTE_CSUM};
use aya_ebpf::programs::TcContext;
use overlay_abi::direct_routing::{Route, hop_limit};
use overlay_abi::events::PacketSummary;
use overlay_abi::notes::Count;
use overlay_abi::{Address, DropReason, Node};
use overlay_packet::route_probe::HOP_LIMIT;
use overlay_packet::{ethernet, ip};

use super::route_probe::{self, is_from_peer, macs, swapped};
use crate::packet::context::PacketContext;
use crate::packet::global;
use crate::packet::skb::{Outcome, Verdict};
use crate::shared::{Shared, field};
use crate::state::streams::{self, Segment};
use crate::state::{direct_routes, next_hop, notes};
use crate::{clock, maps};

/// The offset of IPv6's hop limit in a frame.
const HOP_LIMIT6_AT: usize = ethernet::LEN + 7;

/// Whether the packet may belong to direct routing. A peer goes on for a moment after this node has lost the setting, and the host must
/// not get its segments: it would forward them to its router.
#[inline(never)]
pub fn may_concern(node: &Node, header: &ip::Header) -> bool {
    matches!(header.hop_limit(), hop_limit::ON_LINK | HOP_LIMIT)
        && is_plain_tcp(header)
        && (node.routes_directly() || notes::read(Count::Probed) != 0)
}

/// Whether the packet is of the kind that may route directly: TCP without IP options or extension headers, and no fragment.
#[inline(always)]
fn is_plain_tcp(header: &ip::Header) -> bool {
    header.protocol() == ip::protocol::TCP
        && (!header.is_v4() || header.length() == ip::V4_LEN && !header.is_fragment())
}

/// Redirects the packet with the headers in its context to a peer. It passes if it needs VXLAN.
#[inline(always)]
pub fn send(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    global::outcome_from_number(send_directly(ctx.skb.skb, packet, vni, peer))
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn send_directly(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    vni: u32,
    peer: *const Address,
) -> u32 {
    let ctx = &TcContext::new(skb);
    let sent = || {
        // SAFETY: `send` passes references. The verifier demands the checks for null.
        let (packet, peer) = unsafe { (packet.as_mut()?, peer.as_ref()?) };
        let (node, route) = (maps::node()?, choose_route(ctx, packet, vni, peer)?);
        packet.headers.ip.set_hop_limit(hop_limit::ON_LINK);
        packet.headers.ethernet.set_macs(&field!(route.pair.node_macs).get());
        next_hop::transmit(ctx, node, field!(route.pair.device).get());
        Some(packet.headers.write(ctx).map(|()| Verdict::Redirect))
    };
    global::outcome_to_number(sent().unwrap_or(Ok(Verdict::Pass)))
}

/// The route that the segment may take. The segment also asks for its pair's probes, or counts against the pair.
#[inline(always)]
fn choose_route(
    ctx: &TcContext,
    packet: &PacketContext,
    vni: u32,
    peer: &Address,
) -> Option<&'static Shared<Route>> {
    let (header, now) = (packet.ip(), packet.transport.now);
    if !is_plain_tcp(header) || header.hop_limit() != hop_limit::USUAL {
        return None;
    }
    let segment = streams::note(ctx, header, now)?;
    let route = direct_routes::slot(&header.source(), &header.destination())?;
    let is_own = route.has_ends(&header.source(), &header.destination())
        && field!(route.pair.vni).get() == vni
        && field!(route.pair.vtep).equals(peer)
        && field!(route.pair.endpoint_macs).equals(&macs(&packet.headers.ethernet));
    let Segment::Busy(stream) = segment else {
        is_own.then(|| route.bar(now));
        return None;
    };
    let is_open = is_own && !route.is_barred(now);
    let is_direct = is_open && route.is_proven(now);
    stream.set_direct(is_direct);
    if route.is_due(now) && (is_open || !is_own && route.is_free(now)) {
        route_probe::ask_for_probe(ctx.skb.skb, packet, vni, peer);
    }
    is_direct.then_some(route)
}

/// Turns a [plain segment](is_plain_tcp) into the frame that VXLAN would have carried, and sets its network in the context and the
/// peer that has sent it. False if it is not of a pair that routes directly, or has not come from that pair's peer. Not inlined, so
/// that its copies of the addresses do not stay on the stack.
#[inline(never)]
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
    if header.hop_limit() != hop_limit::ON_LINK
        || !route.accepts(now)
        || !is_from_peer(ctx, field!(route.pair.device).get(), field!(route.pair.node_macs).get())
    {
        return Ok(false);
    }
    if node.refuses_clear() {
        return Err(DropReason::InClear);
    }
    field!(route.pair.vtep).copy_to(peer);
    packet.vni = field!(route.pair.vni).get();
    if !packet.ip().is_v4() {
        // IPv6 has no checksum that would keep the NIC's sum of the packet right.
        ctx.store(HOP_LIMIT6_AT, &hop_limit::USUAL, BPF_F_RECOMPUTE_CSUM.into())
            .map_err(|_| DropReason::RewriteFailed)?;
    }
    packet.headers.ip.set_hop_limit(hop_limit::USUAL);
    packet.headers.ethernet.set_macs(&swapped(field!(route.pair.endpoint_macs).get()));
    packet.headers.write(ctx).map(|()| true)
}

/// Whether a peer would take a packet that leaves this host for one of the data path. Only that may send such packets, as with VXLAN.
#[inline(never)]
pub fn is_reserved(ctx: &TcContext, node: &Node, header: &ip::Header) -> bool {
    may_concern(node, header)
        && match header.hop_limit() {
            hop_limit::ON_LINK => {
                direct_routes::find(&header.source(), &header.destination(), clock::now()).is_some()
            }
            _ => route_probe::read(ctx, node, header).is_some(),
        }
}

/// Makes the summary of a segment that has come directly the same as that of VXLAN, and leaves others as they are.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn restore_routed_summary(summary: *mut PacketSummary) -> bool {
    // SAFETY: the caller passes a mutable reference. The verifier demands the check for null.
    unsafe { summary.as_mut() }.and_then(restore_summary).is_some()
}

#[inline(always)]
fn restore_summary(summary: &mut PacketSummary) -> Option<()> {
    let route = direct_routes::find(&summary.destination, &summary.source, clock::now())?;
    let mut link = ethernet::Header::new(summary.destination_mac, summary.source_mac, 0);
    field!(route.pair.node_macs).equals(&swapped(macs(&link))).then_some(())?;
    link.set_macs(&swapped(field!(route.pair.endpoint_macs).get()));
    (summary.destination_mac, summary.source_mac) = (link.destination, link.source);
    field!(route.pair.vtep).copy_to(&mut summary.peer);
    summary.vni = field!(route.pair.vni).get();
    Some(())
}
