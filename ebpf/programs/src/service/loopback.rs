//! Published ports on the loopback addresses, for processes of the ingress node itself.
//!
//! No other host accepts a packet with a loopback address. So the node's own address takes its place on the way to the backend,
//! and the reply gets the loopback address back.

use aya_ebpf::programs::TcContext;
use overlay_abi::services::Port;
use overlay_abi::{Address, DropReason, node_local};

use super::held;
use crate::maps;
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::{rewrite, skb};

/// Whether the packet is for a loopback address on which this host serves published ports: a process of the host has sent it, and
/// none [holds](held) the port itself.
#[inline(always)]
pub fn is_served(ctx: &TcContext, packet: &mut PacketContext, port: &Port) -> bool {
    is_on_loopback(ctx, packet) && !held::is_held_in_tc(ctx.skb.skb, packet, port)
}

/// Not inlined, so that its copy of the address does not stay on the stack.
#[inline(never)]
fn is_on_loopback(ctx: &TcContext, packet: &PacketContext) -> bool {
    skb::metadata(ctx).ifindex == skb::LOOPBACK && packet.ip().destination().is_loopback()
}

/// The address that takes the place of the one that a client asks. Only a loopback address is replaced.
#[inline(always)]
pub fn replace(asked: Address) -> Address {
    if !asked.is_loopback() {
        return asked;
    }
    let v4 = asked.is_v4();
    match maps::node() {
        Some(node) if node.vtep.is_v4() == v4 => node.vtep,
        _ => node_local::address(skb::LOOPBACK, v4).unwrap_or(asked),
    }
}

/// Replaces a loopback address in a packet to a backend.
#[inline(always)]
pub fn leave(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    if !packet.ip().destination().is_loopback() {
        return Ok(());
    }
    prepare_leaving(packet);
    rewrite::apply(ctx, packet)
}

/// Not inlined, so that its copies of the addresses do not stay on the stack.
#[inline(never)]
fn prepare_leaving(packet: &mut PacketContext) {
    let (asked, port) = packet.destination();
    packet.change = Change { end: End::Destination, address: replace(asked), port };
}

/// Puts the loopback address back into a reply that goes to one.
#[inline(always)]
pub fn enter(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    let client = packet.ip().destination();
    if !client.is_loopback() {
        return Ok(());
    }
    packet.change = Change { end: End::Source, address: client, port: packet.source().1 };
    rewrite::apply(ctx, packet)
}
