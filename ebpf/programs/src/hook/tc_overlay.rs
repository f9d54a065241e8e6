//! Handles packets that the VXLAN device has decapsulated, with the same checks as [`super::tc_underlay`]. Only what endpoints
//! send to the host passes on from that device to the host's network stack.

use aya_ebpf::bindings::{BPF_F_TUNINFO_IPV6, bpf_tunnel_key};
use aya_ebpf::helpers::bpf_skb_get_tunnel_key;
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason, Node};

use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::{backend, egress_ip, vip};
use crate::tunnel::decap::{self, Inner, Kind};
use crate::{maps, service};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    // SAFETY: this is the start of a step of the program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    if skb::take_from_endpoint(ctx) {
        packet.read(ctx, 0)?;
        return service::receive_from_outside(ctx, node, packet);
    }
    if skb::origin(ctx) == skb::FOR_EGRESS_IP {
        return Ok(Verdict::Pass);
    }
    receive_from_peer(ctx, node, packet)
}

/// Not inlined, so that [`service::receive_from_outside`] has the stack to itself.
#[inline(never)]
fn receive_from_peer(ctx: &TcContext, node: &Node, packet: &mut PacketContext) -> Outcome {
    let mut peer = Address::NONE;
    let (vni, peer) = (read_tunnel(ctx, node, &mut peer)?, &peer);
    // Processes and containers of this host reach the data port without passing tc_underlay, with any source address.
    if skb::origin(ctx) != skb::FROM_UNDERLAY {
        return Err(DropReason::NotFromUnderlay);
    }
    // The kernel removes a VLAN tag before this hook and keeps it in the metadata.
    if skb::metadata(ctx).vlan_present != 0 {
        return Err(DropReason::Vlan);
    }
    packet.set_arrival();
    if vni == egress_ip::VNI {
        return service::receive_for_egress_ip(ctx, node, packet, peer);
    }
    packet.vni = vni;
    let inner = match decap::check(ctx, packet, 0, vni, peer) {
        Err(DropReason::NotIp) if decap::may_be_shared_arp(packet, vni) => {
            return decap::check_arp(ctx, vni, peer).map(|()| Verdict::Copy);
        }
        checked => checked?,
    };
    deliver(ctx, packet, &inner, vni, peer)
}

/// Delivers a frame from a peer that has no outer headers any more, and has passed [`decap::check`].
#[inline(always)]
pub fn deliver(
    ctx: &TcContext,
    packet: &mut PacketContext,
    inner: &Inner,
    vni: u32,
    peer: &Address,
) -> Outcome {
    let changed = match inner.kind {
        Kind::EndpointToEndpoint => vip::reverse(ctx, packet, vni)?,
        Kind::ClientToBackend => {
            backend::receive_from_peer(ctx, packet, vni, inner.slot, peer)?;
            true
        }
        Kind::EndpointToGroup => return Ok(Verdict::Copy),
        Kind::BackendToClient => {
            return service::forward_reply(ctx, packet, vni, peer).map(|()| Verdict::Redirect);
        }
    };
    if changed {
        packet.headers.write(ctx)?;
    }
    packet.receiver = inner.ifindex;
    // The VXLAN device, or WireGuard, has already copied congestion marks to the inner packet.
    Ok(skb::redirect_to_endpoint(ctx, inner.ifindex))
}

/// Returns the VNI of the tunnel that the packet came through, and sets the VTEP of the peer at its other end. Not inlined, so that the
/// tunnel key's memory on the stack is free again afterwards.
#[inline(never)]
pub fn read_tunnel(ctx: &TcContext, node: &Node, peer: &mut Address) -> Result<u32, DropReason> {
    let v4 = node.vtep.is_v4();
    // SAFETY: all zero is a valid key.
    let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
    let flags = if v4 { 0 } else { u64::from(BPF_F_TUNINFO_IPV6) };
    // SAFETY: the context is valid, and the key has the size that is passed.
    let result = unsafe {
        bpf_skb_get_tunnel_key(ctx.skb.skb, &raw mut key, size_of::<bpf_tunnel_key>() as u32, flags)
    };
    // A tunnel of the other address family has no key in this one.
    if result != 0 {
        return Err(DropReason::NoTunnelKey);
    }
    // SAFETY: the whole key is initialized, and any bytes are valid in each member of its unions.
    let (remote4, remote6, local4, local6) = unsafe {
        (
            key.__bindgen_anon_1.remote_ipv4,
            key.__bindgen_anon_1.remote_ipv6,
            key.__bindgen_anon_3.local_ipv4,
            key.__bindgen_anon_3.local_ipv6,
        )
    };
    // The kernel gives IPv4 addresses in host byte order, but IPv6 addresses in network byte order.
    let local = if v4 { Address::from_v4_word(local4.to_be()) } else { Address::from_words(local6) };
    if local != node.vtep {
        return Err(DropReason::NotOurVtep);
    }
    *peer = if v4 { Address::from_v4_word(remote4.to_be()) } else { Address::from_words(remote6) };
    Ok(key.tunnel_id)
}
