//! Relays the replies to egress clients from a node that does not have the address to the holder. A router or a
//! cloud may go on sending them to the former holder long after a move.

use aya_ebpf::programs::TcContext;
use overlay_abi::floating::{Floating, RELAY_MAC, VNI};
use overlay_abi::{Address, DropReason, HOST_MAC, Node};

use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::shared::{Shared, field};
use crate::tunnel::encap;

/// Sends a packet for a floating address to its holder.
#[inline(always)]
pub fn send(ctx: &TcContext, packet: &mut PacketContext, holder: &Address) -> Outcome {
    let passage = passage(ctx, packet, holder).ok_or(DropReason::NoExit)?;
    packet.set_arrival();
    packet.headers.ethernet.destination = HOST_MAC;
    packet.headers.ethernet.source = RELAY_MAC;
    encap::send(ctx, packet, VNI, holder, passage).map(|()| Verdict::Redirect)
}

/// Returns how the packet fits the path to the holder. Not inlined, so that its copy of the address does not stay on the stack.
#[inline(never)]
fn passage(ctx: &TcContext, packet: &PacketContext, holder: &Address) -> Option<encap::Passage> {
    encap::passage(ctx, packet.ip(), maps::vtep(*holder)?.mtu)
}

/// Lets a relayed packet arrive as if the router had sent it here, so that it passes the same checks. `entry` is that of its
/// destination. No packet is relayed twice. An introduction is for a published port, which every node serves.
#[inline(always)]
pub fn receive(
    ctx: &TcContext,
    node: &Node,
    entry: &Shared<Floating>,
    peer: &Address,
    is_introduction: bool,
) -> Outcome {
    maps::vtep(*peer).ok_or(DropReason::UnknownVtep)?;
    if !field!(entry.holder).equals(&node.vtep) && !is_introduction {
        return Err(DropReason::NoExit);
    }
    let device = field!(entry.device).get();
    if device == 0 {
        // With `FROM_ENDPOINT`, `tc_underlay` gives the frame to the host whatever its MAC address is, past the published ports.
        skb::set_origin(ctx, if is_introduction { 0 } else { skb::FROM_ENDPOINT });
        skb::redirect_to_ingress(node.underlay_ifindex);
    } else {
        skb::store(ctx, 0, &field!(entry.mac).get())?;
        skb::set_origin(ctx, 0);
        skb::redirect_to_ingress(device);
    }
    Ok(Verdict::Redirect)
}
