//! Replies of flows with SNAT, in XDP: decapsulates a reply that the backend's node has returned here, changes its destination back
//! to the client, and sends it out.
//!
//! All checks of tc are made here as well. If one fails, the packet passes to tc, which repeats the check and counts the drop.

use aya_ebpf::bindings::xdp_action;
use aya_ebpf::programs::XdpContext;
use overlay_abi::services::{FlowKey, scope};
use overlay_abi::{Address, DropReason, Mac, Node, gateway_mac};
use overlay_packet::{ethernet, ip, vxlan};

use crate::packet::transport::Transport;
use crate::packet::xdp::{self, OldEnd, PlainIp};
use crate::service::select;
use crate::state::next_hop::{self, ClientNextHop, XDP_RENEWAL_INTERVAL};
use crate::state::{events, flow, flow_table};
use crate::{atomic, clock, maps};

/// The offset of the outer IP header.
const IP_AT: usize = ethernet::LEN;

/// A backend's reply, inside VXLAN.
struct Reply {
    vni: u32,
    /// The VTEP that has sent it.
    peer: Address,
    /// The source MAC address.
    backend: Mac,
    header: PlainIp,
    key: FlowKey,
    transport: Transport,
}

/// Whether the packet goes to the data port.
#[inline(always)]
pub fn is_vxlan(ctx: &XdpContext, v4: bool) -> bool {
    let (protocol, length) = if v4 { (9, ip::V4_LEN) } else { (6, ip::V6_LEN) };
    xdp::load(ctx, IP_AT + protocol) == Some(ip::protocol::UDP)
        && xdp::ports(ctx, IP_AT + length)
            .is_some_and(|[_, to]| maps::node().is_some_and(|node| node.data_port == to))
}

/// Forwards a reply to a client with SNAT. Not inlined, so that each address family has the stack to itself.
#[inline(never)]
pub fn forward4(ctx: &XdpContext) -> xdp_action::Type {
    forward::<true>(ctx).unwrap_or(xdp_action::XDP_PASS)
}

#[inline(never)]
pub fn forward6(ctx: &XdpContext) -> xdp_action::Type {
    forward::<false>(ctx).unwrap_or(xdp_action::XDP_PASS)
}

#[inline(always)]
fn forward<const V4: bool>(ctx: &XdpContext) -> Option<xdp_action::Type> {
    let room = if V4 { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN };
    let node = maps::node().filter(|node| !node.refuses_clear())?;
    let reply = read::<V4>(ctx, node, room)?;
    let reply = atomic::opaque(&reply);
    let now = reply.transport.now;
    // SAFETY: the copy is not used after the next call of the flow table.
    let flow = unsafe { flow_table::find(&reply.key, now) }?;
    let port = flow.port;
    let udp = reply.key.protocol == ip::protocol::UDP;
    // tc drops what would look like VXLAN.
    if !select::is_from_backend(flow, reply.vni, &reply.peer, reply.backend) || udp && port == node.data_port
    {
        return None;
    }
    // Processes of this host have no next hop. tc delivers their replies.
    let next_hop = find_next_hop(&reply.key.source, &flow.address, now)?;
    let at = room + ethernet::LEN;
    let own =
        OldEnd { is_destination: true, address: &reply.key.destination, port: reply.key.destination_port };
    if !xdp::rewrite(ctx, at, (reply.header.v4, udp), own, &flow.address, port) {
        return None;
    }
    flow::track_reply(flow, &reply.transport);
    if !xdp::decrement_hop_limit(ctx, at, &reply.header) || !decap(ctx, room, next_hop) {
        events::count_drop(DropReason::DecapFailed);
        return Some(xdp_action::XDP_DROP);
    }
    Some(next_hop::transmit_from_xdp(node, next_hop.device()))
}

/// Returns the next hop to a client. Not inlined, so that its copies of the addresses do not stay on the stack.
#[inline(never)]
fn find_next_hop(from: &Address, client: &Address, now: u64) -> Option<&'static ClientNextHop> {
    next_hop::to_client(&[from.copy_by_words(), client.copy_by_words()], now, XDP_RENEWAL_INTERVAL)
}

/// Reads a whole, plain packet to a gateway that has hops left and no congestion mark.
#[inline(always)]
fn read<const V4: bool>(ctx: &XdpContext, node: &Node, room: usize) -> Option<Reply> {
    let outer = if V4 { xdp::ip4(ctx, IP_AT) } else { xdp::ip6(ctx, IP_AT) }?;
    let end = IP_AT + outer.total;
    if outer.destination != node.vtep || outer.ecn == ip::ecn::CE || !xdp::has_length(ctx, end) {
        return None;
    }
    let vni = vxlan::vni(&xdp::load(ctx, room - vxlan::LEN)?)?;
    let ethernet = ethernet::Header::from_words(xdp::load(ctx, room)?);
    if ethernet.destination != gateway_mac(vni) {
        return None;
    }
    let at = room + ethernet::LEN;
    let (header, transport_at) = match ethernet.ethertype() {
        ethernet::IPV4 => (xdp::ip4(ctx, at)?, at + ip::V4_LEN),
        ethernet::IPV6 => (xdp::ip6(ctx, at)?, at + ip::V6_LEN),
        _ => return None,
    };
    if at + header.total > end || header.hop_limit <= 1 {
        return None;
    }
    if !matches!(header.protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return None;
    }
    let [from, to] = xdp::ports(ctx, transport_at)?;
    let ends = ((header.source, from), (header.destination, to));
    let key = FlowKey::new(scope::SNAT_REPLY, 0, header.protocol, ends.0, ends.1);
    let transport = xdp::transport(ctx, transport_at, &key, clock::now())?;
    Some(Reply { vni, peer: outer.source, backend: ethernet.source, header, key, transport })
}

/// Removes the outer headers and writes the next hop's MAC addresses. The ethertype stays.
#[inline(always)]
fn decap(ctx: &XdpContext, room: usize, next_hop: &ClientNextHop) -> bool {
    xdp::move_start(ctx, room as i32) && xdp::store(ctx, 0, next_hop.headers().get())
}
