//! Sends packets to a peer through VXLAN, unless they are [translated](translate) or [routed directly](direct_routing).
//!
//! The program writes the outer headers itself. The VXLAN device sends only what the kernel lets no program encapsulate:
//! packets that it already treats as tunnelled, such as those that an endpoint has received and forwards, and segments of
//! protocols other than TCP and UDP. It also sends packets that must be fragmented, and everything if the host has IPsec policies
//! for it, because only the kernel's own network stack follows these.

use aya_ebpf::bindings::{
    __sk_buff, BPF_F_ADJ_ROOM_ENCAP_L2_ETH, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6,
    BPF_F_ADJ_ROOM_ENCAP_L4_UDP, BPF_F_ADJ_ROOM_FIXED_GSO, BPF_F_DONT_FRAGMENT, BPF_F_TUNINFO_IPV6,
    BPF_F_ZERO_CSUM_TX, bpf_tunnel_key,
};
use aya_ebpf::helpers::{bpf_get_hash_recalc, bpf_skb_set_tunnel_key};
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason, Node, mark_for_tunnel};
use overlay_packet::{ethernet, ip, vxlan};

use super::{direct_routing, translate};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::outer::Fields;
use crate::packet::skb::Verdict;
use crate::packet::{extension, global, skb};
use crate::state::next_hop::{self, TC_RENEWAL_INTERVAL};
use crate::state::route;

/// The length of the inner Ethernet header alone. With VXLAN's header added, the kernel segments TCP wrongly.
const INNER_L2: u64 = (ethernet::LEN as u64) << 56;
const FLAGS: u64 = BPF_F_ADJ_ROOM_ENCAP_L4_UDP as u64
    | BPF_F_ADJ_ROOM_ENCAP_L2_ETH as u64
    | BPF_F_ADJ_ROOM_FIXED_GSO as u64
    | INNER_L2;

/// Encapsulates the packet with the headers in its context, and redirects it to a peer.
#[inline(always)]
pub fn send(
    ctx: &TcContext,
    packet: &mut PacketContext,
    vni: u32,
    peer: &Address,
    passage: Passage,
) -> Result<(), DropReason> {
    match passage {
        Passage::Whole => global::from_number(send_to_peer(ctx.skb.skb, packet, vni, peer)),
        Passage::Fragmented => global::from_number(send_in_fragments(ctx.skb.skb, packet, vni, peer)),
    }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn send_in_fragments(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    vni: u32,
    peer: *const Address,
) -> u32 {
    // SAFETY: `send` passes references. The verifier demands the checks for null.
    let (Some(packet), Some(peer)) = (unsafe { (packet.as_ref(), peer.as_ref()) }) else { return 0 };
    let ctx = TcContext::new(skb);
    if maps::node().is_some_and(|node| route::bypasses_vpn(&ctx, node, peer)) {
        return global::to_number(Err(DropReason::NoRoute));
    }
    global::to_number(send_by_device(&ctx, packet, vni, peer, 0))
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
extern "C" fn send_to_peer(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    vni: u32,
    peer: *const Address,
) -> u32 {
    // SAFETY: `send` passes references. The verifier demands the checks for null.
    match unsafe { (packet.as_mut(), peer.as_ref()) } {
        (Some(packet), Some(peer)) => global::to_number(encap(&TcContext::new(skb), packet, vni, peer)),
        _ => 0,
    }
}

#[inline(always)]
fn encap(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Result<(), DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    if node.ipsec != 0 {
        return send_by_device(ctx, packet, vni, peer, u64::from(BPF_F_DONT_FRAGMENT));
    }
    let without_vxlan = if node.sends_into_tunnel() {
        translate::send(ctx, packet, vni, peer)?
    } else if node.routes_directly() {
        direct_routing::send(ctx, packet, vni, peer)?
    } else {
        Verdict::Pass
    };
    if matches!(without_vxlan, Verdict::Redirect) {
        return Ok(());
    }
    let source_port = vxlan::source_port(flow_hash(ctx));
    let fields = Fields { ecn: packet.ip().ecn(), source_port, vni, inner_length: ctx.len() as usize };
    let v4 = node.vtep.is_v4();
    let (room, family) = if v4 {
        (vxlan::OUTER4_LEN, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4)
    } else {
        (vxlan::OUTER6_LEN, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6)
    };
    let next_hop = next_hop::to_peer(node, peer, packet.transport.now, TC_RENEWAL_INTERVAL);
    let device = match next_hop {
        Some(hop) => hop.device(),
        None => route::device_to_peer(ctx, node, peer),
    };
    // Where the program finds no route, the kernel's own network stack decides.
    if device == 0 || make_room(ctx, room, family as u64).is_err() {
        return send_by_device(ctx, packet, vni, peer, u64::from(BPF_F_DONT_FRAGMENT));
    }
    match (next_hop, v4) {
        (Some(hop), true) => packet.headers.encap::<true>(hop.headers(), &fields),
        (Some(hop), false) => packet.headers.encap::<false>(hop.headers(), &fields),
        (None, true) => encap_without_next_hop::<true>(packet, node, peer, &fields),
        (None, false) => encap_without_next_hop::<false>(packet, node, peer, &fields),
    }
    packet.headers.write_encapped(ctx, v4)?;
    match next_hop {
        Some(_) => next_hop::transmit(ctx, node, device),
        None => next_hop::transmit_vxlan(ctx, node, device),
    }
    Ok(())
}

/// Builds the outer headers without a known next hop. Not inlined, so that the stack has room for all outer headers.
#[inline(never)]
fn encap_without_next_hop<const V4: bool>(
    packet: &mut PacketContext,
    node: &Node,
    peer: &Address,
    fields: &Fields,
) {
    packet.headers.encap_without_next_hop::<V4>(&vxlan::OuterHeaders {
        source: node.vtep,
        destination: *peer,
        source_port: fields.source_port,
        destination_port: node.data_port,
        vni: fields.vni,
        ecn: fields.ecn,
        inner_length: fields.inner_length,
    });
}

/// The kernel's hash of the flow. Packets of a connected socket already have one.
#[inline(always)]
fn flow_hash(ctx: &TcContext) -> u32 {
    match skb::metadata(ctx).hash {
        // SAFETY: the context is valid.
        0 => unsafe { bpf_get_hash_recalc(ctx.skb.skb) },
        known => known,
    }
}

#[inline(always)]
fn make_room(ctx: &TcContext, by: usize, family: u64) -> Result<(), DropReason> {
    skb::adjust_room(ctx, by as i32, FLAGS | family, DropReason::EncapFailed)
}

/// How a packet can travel to a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    Whole,
    /// In several fragments of the outer packet.
    Fragmented,
}

/// How a packet can travel a path that carries `mtu` bytes; `None` if it is too big. The kernel fragments what it forwards over
/// IPv4 alone. The sender of an IPv6 fragment has shown that it does not mind, and no host sends smaller IPv6 packets than the
/// minimum MTU, whatever it is told.
#[inline(always)]
pub fn passage(ctx: &TcContext, header: &ip::Header, mtu: u16) -> Option<Passage> {
    if fits(ctx, header, u32::from(mtu)) {
        return Some(Passage::Whole);
    }
    let may_fragment = !header.dont_fragment()
        || !header.is_v4()
            && (extension::behind_options(ctx, header).protocol == ip::protocol::FRAGMENT
                || fits(ctx, header, ip::V6_MIN_MTU));
    if may_fragment { in_fragments() } else { None }
}

/// [`Passage::Fragmented`], if the underlay allows it.
#[inline(always)]
pub fn in_fragments() -> Option<Passage> {
    maps::node().is_some_and(|node| node.vtep.is_v4()).then_some(Passage::Fragmented)
}

/// Sends the packet through the VXLAN device, with these flags of the tunnel key. The device copies the ECN field itself.
#[inline(never)]
fn send_by_device(
    ctx: &TcContext,
    packet: &PacketContext,
    vni: u32,
    peer: &Address,
    flags: u64,
) -> Result<(), DropReason> {
    packet.headers.write(ctx)?;
    skb::redirect_to(set_tunnel_key(ctx, vni, peer, flags)?);
    Ok(())
}

/// Prepares any frame, or a copy of it, for a peer. Returns the index of the VXLAN device, which must send it. No sender of a
/// multicast learns that a packet is too big, so the outer packet is fragmented.
#[inline(always)]
pub fn address_copy(ctx: &TcContext, vni: u32, peer: &Address) -> Result<u32, DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    let fits = skb::bytes(ctx) <= maps::vtep(*peer).ok_or(DropReason::UnknownVtep)?.mtu.into();
    if !fits && !node.vtep.is_v4() && !skb::is_gso(ctx) {
        return Err(DropReason::TooBig);
    }
    if route::bypasses_vpn(ctx, node, peer) {
        return Err(DropReason::NoRoute);
    }
    set_tunnel_key(ctx, vni, peer, if fits { BPF_F_DONT_FRAGMENT.into() } else { 0 })
}

/// Tells the VXLAN device where the packet goes, and returns the device's index.
#[inline(always)]
fn set_tunnel_key(ctx: &TcContext, vni: u32, peer: &Address, flags: u64) -> Result<u32, DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    if node.vxlan_ifindex == 0 {
        return Err(DropReason::EncapFailed);
    }
    if node.sends_into_tunnel() && route::tunnel_device() == 0 {
        return Err(DropReason::NoTunnel);
    }
    // SAFETY: all zero is a valid key.
    let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
    key.tunnel_id = vni;
    key.tunnel_ttl = ip::DEFAULT_HOP_LIMIT;
    let mut flags = flags | u64::from(BPF_F_ZERO_CSUM_TX);
    // The kernel takes IPv4 addresses in host byte order, but IPv6 addresses in network byte order.
    if node.vtep.is_v4() {
        key.__bindgen_anon_1.remote_ipv4 = u32::from_be_bytes(peer.v4_octets());
        key.__bindgen_anon_3.local_ipv4 = u32::from_be_bytes(node.vtep.v4_octets());
    } else {
        key.__bindgen_anon_1.remote_ipv6 = peer.words();
        key.__bindgen_anon_3.local_ipv6 = node.vtep.words();
        flags |= u64::from(BPF_F_TUNINFO_IPV6);
    }
    // SAFETY: the context is valid, and the key has the size that is passed.
    let result = unsafe {
        bpf_skb_set_tunnel_key(ctx.skb.skb, &raw mut key, size_of::<bpf_tunnel_key>() as u32, flags)
    };
    if result != 0 {
        return Err(DropReason::EncapFailed);
    }
    ctx.set_mark(if node.sends_into_tunnel() { mark_for_tunnel(node.mark) } else { node.mark });
    Ok(node.vxlan_ifindex)
}

/// Whether the packet fits `mtu` bytes, or, if the kernel has yet to cut it, each of its segments.
#[inline(always)]
pub fn fits(ctx: &TcContext, header: &ip::Header, mtu: u32) -> bool {
    let segment = skb::metadata(ctx).gso_size;
    if segment == 0 {
        return ctx.len() - ethernet::LEN as u32 <= mtu;
    }
    let extension::UpperLayer { protocol, at } = extension::behind_options(ctx, header);
    let transport = match protocol {
        ip::protocol::UDP => vxlan::UDP_LEN as u32,
        ip::protocol::TCP => match skb::load::<1>(ctx, at + 12) {
            Ok([offset]) => u32::from(offset >> 4) * 4,
            Err(_) => 60,
        },
        // TCP behind a routing header. The largest TCP header makes up for its length.
        _ => 60,
    };
    (at - ethernet::LEN) as u32 + transport + segment <= mtu
}
