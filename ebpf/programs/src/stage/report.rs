//! Reports what a program does with a packet: it reads the packet before and after the program, so the program itself need not know
//! of events. Its functions are called beside the program and not from it, and so take nothing from the program's stack.

use aya_ebpf::bindings::{__sk_buff, TC_ACT_REDIRECT, xdp_md};
use aya_ebpf::helpers::bpf_ktime_get_ns;
use aya_ebpf::programs::{TcContext, XdpContext};
use overlay_abi::events::{FIRST_PROBE_PORT, PacketSummary, kind, origin};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use crate::maps;
use crate::packet::skb;
use crate::packet::summary::{self, Frame};
use crate::state::events::{self, Draft};
use crate::state::route;
use crate::tunnel::{decap, direct_routing, translate};

/// Call this before a tc program runs.
#[inline(always)]
pub fn before(ctx: &TcContext, origin: u8) {
    if events::wanted() != 0 {
        tc_packet_arrives(ctx.skb.skb, origin.into());
    }
}

/// Call this after it. It returns the program's verdict, so that the program needs no place on its stack to keep that.
#[inline(always)]
pub fn after(ctx: &TcContext, verdict: i32) -> i32 {
    if events::wanted() == 0 { verdict } else { tc_packet_leaves(ctx.skb.skb, verdict) }
}

/// As [`before`], for XDP.
#[inline(always)]
pub fn before_xdp(ctx: &XdpContext) {
    if events::wanted() != 0 {
        xdp_packet_arrives(ctx.ctx);
    }
}

/// As [`after`], for XDP. `is_sent` says whether the program has sent the packet on.
#[inline(always)]
pub fn after_xdp(ctx: &XdpContext, is_sent: bool) {
    if events::wanted() != 0 {
        xdp_packet_leaves(ctx.ctx, is_sent.into());
    }
}

/// This and the next three are [global](crate::packet::global) functions, so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn tc_packet_arrives(skb: *mut __sk_buff, from: u32) -> u32 {
    let ctx = TcContext::new(skb);
    // SAFETY: nothing that holds an earlier result calls this function.
    let Some(Draft { event, .. }) = (unsafe { open(&ctx, from as u8) }) else { return 0 };
    if event.origin == origin::ENDPOINT
        && let Some(endpoint) = maps::endpoint(skb::metadata(&ctx).ifindex)
    {
        (event.arrived.vni, event.arrived.source_mac) = (endpoint.vni, endpoint.mac);
    } else if event.origin == origin::TUNNEL
        && let Some(node) = maps::node()
    {
        event.arrived.vni = decap::read_tunnel(&ctx, node, &mut event.arrived.peer).unwrap_or(0);
    } else if route::this_tunnel(&ctx).is_some() {
        translate::restore_summary(&raw mut event.arrived, 0);
    } else if event.origin == origin::DEVICE {
        direct_routing::restore_routed_summary(&raw mut event.arrived);
    }
    0
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn tc_packet_leaves(skb: *mut __sk_buff, verdict: i32) -> i32 {
    close(&TcContext::new(skb), verdict == TC_ACT_REDIRECT);
    // Otherwise the compiler concludes that the caller may keep the verdict itself.
    core::hint::black_box(verdict)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn xdp_packet_arrives(packet: *mut xdp_md) -> u32 {
    // SAFETY: nothing that holds an earlier result calls this function.
    unsafe { open(&XdpContext::new(packet), origin::DEVICE) };
    0
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn xdp_packet_leaves(packet: *mut xdp_md, is_sent: u32) -> u32 {
    close(&XdpContext::new(packet), is_sent != 0);
    0
}

/// # Safety
/// As for [`events::draft`].
#[inline(always)]
unsafe fn open<'a>(frame: &impl Frame, from: u8) -> Option<&'a mut Draft> {
    // SAFETY: the caller has promised the same.
    let draft = unsafe { events::draft() }?;
    draft.is_open = events::is_current();
    let Draft { event, buffer, .. } = &mut *draft;
    // SAFETY: the helper only reads the clock.
    (event.time, event.origin, event.reason) = (unsafe { bpf_ktime_get_ns() }, from, 0);
    if from == origin::VPN {
        event.arrived = PacketSummary::default();
    } else {
        // An endpoint's own VXLAN is UDP like any other.
        summary::read(frame, maps::node().filter(|_| from == origin::DEVICE), buffer, &mut event.arrived);
    }
    Some(draft)
}

#[inline(always)]
fn close(frame: &impl Frame, is_sent: bool) {
    // SAFETY: nothing that holds an earlier result calls this function.
    let Some(Draft { event, buffer, is_open: is_open @ true }) = (unsafe { events::draft() }) else { return };
    *is_open = false;
    let is_sent = is_sent && event.reason == 0;
    let mut kinds = if is_probe(&event.arrived) { kind::PROBE } else { 0 };
    if event.reason != 0 {
        kinds |= kind::DROP;
    } else if is_sent && may_start_flow(&event.arrived) {
        kinds |= kind::FLOW;
    }
    (event.kinds, event.is_sent) = (kinds & events::wanted(), is_sent.into());
    if event.kinds == 0 {
        return;
    }
    if is_sent {
        summary::read(frame, maps::node(), buffer, &mut event.left);
        translate::restore_summary(&raw mut event.left, 1);
    }
    if event.kinds & kind::FLOW != 0 {
        if !events::remember_flow(&raw const event.arrived) {
            event.kinds &= !kind::FLOW;
        }
        // After NAT, the next program sees these addresses, and the replies have them.
        events::remember_flow(&raw const event.left);
    }
    if event.kinds != 0 {
        events::report(event);
    }
}

#[inline(always)]
fn is_probe(packet: &PacketSummary) -> bool {
    packet.source_port.max(packet.destination_port) >= FIRST_PROBE_PORT
        && (packet.protocol != ip::protocol::TCP || packet.flags & (tcp::SYN | tcp::RST) != 0)
}

#[inline(always)]
fn may_start_flow(packet: &PacketSummary) -> bool {
    packet.destination_port != 0
        && (packet.protocol != ip::protocol::TCP || packet.flags & (tcp::SYN | tcp::ACK) == tcp::SYN)
}
