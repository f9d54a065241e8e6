//! Handles packets that the VXLAN device has decapsulated, with the same checks as [`super::tc_underlay`]. Only what endpoints
//! send to the host passes on from that device to the host's network stack.

use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason};

use super::peer;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::egress_ip;
use crate::tunnel::decap;
use crate::{cache, maps, service, stage};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    // SAFETY: this is the start of a step of the program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    if skb::take_origin(ctx, skb::FROM_ENDPOINT) {
        packet.read(ctx, 0)?;
        return Ok(stage::ingress::or_pass(node));
    }
    if skb::origin(ctx) == skb::FOR_EGRESS_IP {
        return Ok(Verdict::Pass);
    }
    let mut peer = Address::NONE;
    let (vni, peer) = (decap::read_tunnel(ctx, node, &mut peer)?, &peer);
    // Processes and containers of this host reach the data port without passing tc_underlay, with any source address.
    if skb::origin(ctx) != skb::FROM_UNDERLAY {
        return Err(DropReason::NotFromUnderlay);
    }
    // The kernel removes a VLAN tag before this hook and keeps it in the metadata.
    if skb::metadata(ctx).vlan_present != 0 {
        return Err(DropReason::Vlan);
    }
    if vni == egress_ip::VNI {
        packet.set_arrival();
        return service::receive_for_egress_ip(ctx, node, packet, peer);
    }
    match cache::receive_restored(ctx, packet, vni, peer)? {
        Verdict::Pass => deliver(ctx, packet, vni, peer),
        served => Ok(served),
    }
}

/// The VXLAN device has already copied congestion marks to the inner packet. Not inlined, so that the cache has the stack to itself.
#[inline(never)]
fn deliver(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    match decap::check(ctx, packet, 0, vni, peer) {
        Err(DropReason::NotIp) if decap::may_be_shared_arp(packet, vni) => {
            packet.set_arrival();
            (packet.vni, packet.peer) = (vni, peer.copy_by_words());
            decap::check_arp(ctx, vni, peer).map(|()| Verdict::ToMulticast)
        }
        inner => peer::deliver(ctx, packet, &inner?, (vni, peer), true),
    }
}
