//! Adds an Ethernet header to packets of devices without one, such as those of VPNs. So [`super::tc_client`], which runs behind this
//! program at the same hook, sees the same packets on all devices. On the tunnel, it first checks what arrives, and it delivers
//! [translated](translate) packets itself. None of those passes on.

use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason};
use overlay_packet::ethernet;

use super::peer;
use crate::cache;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::route;
use crate::tunnel::{decap, translate, wireguard};

/// The offset of the ethertype.
const ETHERTYPE_AT: usize = ethernet::LEN - 2;

/// Handles a packet that is not translated.
#[inline(never)]
pub fn run(ctx: &TcContext) -> Outcome {
    if let Some(tunnel) = route::this_tunnel(ctx) {
        // SAFETY: this is the start of a step of the program.
        let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
        wireguard::receive(ctx, tunnel, &mut packet.headers.ip)?;
    }
    // The kernel removes the header again, so a packet that passes looks the same to the host.
    add_header(ctx);
    Ok(Verdict::Pass)
}

/// Adds the Ethernet header, whose MAC addresses stay zero. False if the kernel has no memory for it.
#[inline(always)]
pub fn add_header(ctx: &TcContext) -> bool {
    skb::add_to_start(ctx, ethernet::LEN)
        && skb::store(ctx, ETHERTYPE_AT, &[skb::metadata(ctx).protocol as u16]).is_ok()
}

/// Handles a translated packet, after [`add_header`].
#[inline(always)]
pub fn run_translated(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a step of the program.
    let (packet, mut peer) = (unsafe { context::get() }.ok_or(DropReason::NoNode)?, Address::NONE);
    translate::restore(ctx, packet, &mut peer)?;
    let vni = packet.vni;
    match cache::receive_restored(ctx, packet, vni, &peer)? {
        Verdict::Pass => deliver(ctx, packet, &peer),
        served => Ok(served),
    }
}

/// Not inlined, so that the cache has the stack to itself.
#[inline(never)]
fn deliver(ctx: &TcContext, packet: &mut PacketContext, peer: &Address) -> Outcome {
    let vni = packet.vni;
    let inner = decap::check(ctx, packet, 0, vni, peer)?;
    translate::avoid_slow_segments(ctx, packet)?;
    peer::deliver(ctx, packet, &inner, (vni, peer), true)
}
