//! Published ports on the loopback addresses, for processes of the ingress node itself.
//!
//! No other host accepts a packet with a loopback address. So the node's own address takes its place on the way to the backend,
//! and the reply gets the loopback address back.

use aya_ebpf::bindings::{bpf_sock, bpf_sock_tuple};
use aya_ebpf::helpers::{bpf_sk_lookup_tcp, bpf_sk_lookup_udp, bpf_sk_release};
use aya_ebpf::programs::TcContext;
use overlay_abi::services::{Port, port_flag};
use overlay_abi::{Address, DropReason, node_local};
use overlay_packet::ip;

use crate::maps;
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::{rewrite, skb};

/// Whether the packet is for a loopback address on which this host serves published ports: a process of the host has sent it, and
/// none listens on the port itself. A port of this host alone was free when it was published, but Podman keeps a socket there.
#[inline(never)]
pub fn is_served(ctx: &TcContext, packet: &PacketContext, port: &Port) -> bool {
    skb::metadata(ctx).ifindex == skb::LOOPBACK
        && packet.ip().destination().is_loopback()
        && (port.flags & port_flag::LOCAL_ONLY != 0 || !has_socket(ctx, packet))
}

/// Whether a socket of this host gets the packet.
#[inline(always)]
fn has_socket(ctx: &TcContext, packet: &PacketContext) -> bool {
    /// The network namespace of the packet's device.
    const THIS_NAMESPACE: u64 = u64::MAX;
    // SAFETY: all zero is a valid value.
    let mut ends: bpf_sock_tuple = unsafe { core::mem::zeroed() };
    let ((from, from_port), (to, to_port)) = (packet.source(), packet.destination());
    let size = if packet.ip().is_v4() {
        let ends = unsafe { &mut ends.__bindgen_anon_1.ipv4 };
        (ends.saddr, ends.daddr) = (from.words()[3], to.words()[3]);
        (ends.sport, ends.dport) = (from_port.to_be(), to_port.to_be());
        size_of_val(ends)
    } else {
        let ends = unsafe { &mut ends.__bindgen_anon_1.ipv6 };
        (ends.saddr, ends.daddr) = (from.words(), to.words());
        (ends.sport, ends.dport) = (from_port.to_be(), to_port.to_be());
        size_of_val(ends)
    } as u32;
    let skb = ctx.skb.skb.cast();
    // SAFETY: the context is valid, and the ends have the size that is passed. The kernel demands the release.
    unsafe {
        let socket: *mut bpf_sock = match packet.transport.protocol {
            ip::protocol::TCP => bpf_sk_lookup_tcp(skb, &raw mut ends, size, THIS_NAMESPACE, 0),
            _ => bpf_sk_lookup_udp(skb, &raw mut ends, size, THIS_NAMESPACE, 0),
        };
        if socket.is_null() {
            return false;
        }
        bpf_sk_release(socket.cast());
    }
    true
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
