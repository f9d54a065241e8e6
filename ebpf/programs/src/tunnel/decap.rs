//! The checks of every packet that a peer sends: the sending node is a live peer, it has the endpoint that the packet comes
//! from, and the packet's destination is on this node.
//!
//! Both hooks that receive such packets share them: `tc_underlay`, which removes the outer headers itself, and `tc_overlay`
//! behind the VXLAN device.

use aya_ebpf::bindings::{
    BPF_F_ADJ_ROOM_DECAP_L3_IPV4, BPF_F_ADJ_ROOM_DECAP_L3_IPV6, BPF_F_ADJ_ROOM_FIXED_GSO, BPF_F_TUNINFO_IPV6,
    bpf_tunnel_key,
};
use aya_ebpf::helpers::bpf_skb_get_tunnel_key;
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason, Mac, Node, endpoint_flag, gateway_mac, ingress_mac};
use overlay_packet::{arp, ethernet, ip};

use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::headers::Headers;
use crate::packet::{extension, global, skb};
use crate::state::groups;

/// Linux 7.3 has it, and aya's bindings do not.
const BPF_F_ADJ_ROOM_DECAP_L4_UDP: u32 = 1 << 10;

/// An inner packet that has passed the checks.
pub struct Inner {
    /// The index of the destination's host device; 0 if the packet leaves the overlay.
    pub ifindex: u32,
    /// Its ECN field.
    pub ecn: u8,
    /// Whether the kernel merged several segments or datagrams into it that the destination itself receives, and does not forward.
    pub is_merged_for_endpoint: bool,
    pub kind: Kind,
    /// The slot of the backend that it is for, or 0.
    pub slot: u32,
}

/// Where a packet from a peer comes from and goes to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// From one endpoint to another.
    EndpointToEndpoint,
    /// From a client outside to a backend on this node. The ingress node sends it in the name of the network's gateway.
    ClientToBackend,
    /// From a backend to a client outside that came to this node. Its flow decides whether the source is right, so that is not
    /// checked here.
    BackendToClient,
    /// From an endpoint to a group, in a network with multicast.
    EndpointToGroup,
}

/// Reads and checks the inner frame at `offset`, which `peer` has sent in the network `vni`.
///
/// The maps contain only networks with an endpoint on this node and peers that are alive. So if they know the packet's source
/// and destination, its network and its peer are good, too. Which of the two is wrong is looked up only for the drop counter.
#[inline(always)]
pub fn check(
    ctx: &TcContext,
    packet: &mut PacketContext,
    offset: usize,
    vni: u32,
    peer: &Address,
) -> Result<Inner, DropReason> {
    check_inner(ctx, packet, offset, vni, peer).map_err(|reason| explain(vni, peer, reason))
}

/// Whether the packet is a burst of UDP datagrams (GSO, GRO). The receiver's kernel fails to segment one that has a tunnel's marks.
#[inline(always)]
pub fn is_burst(ctx: &TcContext, inner: &ip::Header) -> bool {
    skb::is_gso(ctx) && inner.protocol() == ip::protocol::UDP
}

/// Removes the outer headers, except for the Ethernet header. A [burst](is_burst) loses the tunnel's marks too. A kernel that cannot
/// remove them refuses, and leaves the packet as it is.
#[inline(always)]
pub fn remove_outer_headers(ctx: &TcContext, by: usize, inner: &ip::Header) -> Result<(), DropReason> {
    let (added, flags) = if is_burst(ctx, inner) {
        let family = if inner.is_v4() { BPF_F_ADJ_ROOM_DECAP_L3_IPV4 } else { BPF_F_ADJ_ROOM_DECAP_L3_IPV6 };
        (0, BPF_F_ADJ_ROOM_DECAP_L4_UDP | family)
    } else {
        (skb::set_family(ctx, inner.is_v4())?, 0)
    };
    let flags = u64::from(flags | BPF_F_ADJ_ROOM_FIXED_GSO);
    skb::adjust_room(ctx, -(by as i32 + added), flags, DropReason::DecapFailed)
}

#[inline(never)]
fn explain(vni: u32, peer: &Address, reason: DropReason) -> DropReason {
    if maps::vtep(*peer).is_none() {
        DropReason::UnknownVtep
    } else if maps::network(vni).is_none() {
        DropReason::UnknownNetwork
    } else {
        reason
    }
}

#[inline(always)]
fn check_inner(
    ctx: &TcContext,
    packet: &mut PacketContext,
    offset: usize,
    vni: u32,
    peer: &Address,
) -> Result<Inner, DropReason> {
    packet.read(ctx, offset)?;
    let (ethernet, header) = (&packet.headers.ethernet, packet.ip());
    let gateway = gateway_mac(vni);
    let kind = if ethernet.destination == gateway {
        Kind::BackendToClient
    } else if ethernet.source == gateway || ethernet.source == ingress_mac(vni) {
        Kind::ClientToBackend
    } else if ethernet::is_multicast_or_broadcast(&ethernet.destination) && groups::has_multicast(vni) {
        Kind::EndpointToGroup
    } else {
        Kind::EndpointToEndpoint
    };
    let (ifindex, slot) = match kind {
        Kind::EndpointToEndpoint => {
            check_source(vni, peer, &packet.headers)?;
            (destination(vni, ethernet, header)?, 0)
        }
        Kind::ClientToBackend => {
            maps::vtep(*peer).ok_or(DropReason::UnknownVtep)?;
            backend(vni, ethernet, header)?
        }
        Kind::BackendToClient => (0, 0),
        Kind::EndpointToGroup => check_source(vni, peer, &packet.headers).map(|()| (0, 0))?,
    };
    // This matters for merged packets alone, so others are spared the lookup.
    let present = (ctx.len() as usize).saturating_sub(offset + ethernet::LEN);
    let is_merged_for_endpoint = skb::is_gso(ctx)
        && kind != Kind::BackendToClient
        && ends_at(ifindex, header, present, kind == Kind::ClientToBackend);
    Ok(Inner { ifindex, ecn: header.ecn(), is_merged_for_endpoint, kind, slot })
}

/// Checks that the endpoint with the source MAC address is on the peer, and that it has the source IP address or forwards
/// packets for others.
#[inline(always)]
fn check_source(vni: u32, peer: &Address, headers: &Headers) -> Result<(), DropReason> {
    global::from_number(check_inner_source(vni, peer, headers))
}

/// A [global] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn check_inner_source(vni: u32, peer: *const Address, headers: *const Headers) -> u32 {
    // SAFETY: `check_source` passes references. The verifier demands the checks for null.
    global::to_number(match unsafe { (peer.as_ref(), headers.as_ref()) } {
        (Some(peer), Some(headers)) => check_owner(vni, peer, headers),
        _ => Err(DropReason::NotOwner),
    })
}

#[inline(always)]
fn check_owner(
    vni: u32,
    peer: &Address,
    Headers { ethernet, ip: header, .. }: &Headers,
) -> Result<(), DropReason> {
    match maps::destination(vni, ethernet.source) {
        Some(owner) if owner.ifindex == 0 && owner.vtep == *peer => {
            if owner.forward != 0 {
                return Ok(());
            }
        }
        _ => return Err(DropReason::NotOwner),
    }
    check_address(vni, &header.source(), &ethernet.source)
}

#[inline(always)]
fn check_address(vni: u32, address: &Address, mac: &Mac) -> Result<(), DropReason> {
    let is_valid = maps::neighbour(vni, *address) == Some(mac) || groups::may_use(vni, address, mac);
    if is_valid { Ok(()) } else { Err(DropReason::SpoofedInner) }
}

/// Whether a client's fragment, in the inner frame at `offset`, follows one that may have been too big for the path from `peer`. That
/// one has come in several outer fragments, so it is still on its way through the VXLAN device, and it has the ports.
#[inline(always)]
pub fn follows_large_fragment(ctx: &TcContext, header: &ip::Header, offset: usize, peer: &Address) -> bool {
    (header.is_later_fragment() || !matches!(header.protocol(), ip::protocol::TCP | ip::protocol::UDP))
        && exceed_path(earlier_fragments(ctx, header, offset), peer)
}

/// The size in bytes that the earlier fragments of a packet have as one.
#[inline(never)]
fn earlier_fragments(ctx: &TcContext, header: &ip::Header, offset: usize) -> usize {
    if header.is_v4() {
        return header.length() + header.fragment_offset();
    }
    let start = offset + ethernet::LEN;
    let next = extension::UpperLayer { protocol: header.protocol(), at: start + ip::V6_LEN }
        .behind_options(ctx, false);
    if next.protocol != ip::protocol::FRAGMENT {
        return 0;
    }
    let word = skb::load(ctx, next.at + 2).map_or(0, u16::from_be_bytes);
    next.at - start + extension::FRAGMENT_LEN + usize::from(word & extension::FRAGMENT_OFFSET)
}

#[inline(never)]
fn exceed_path(bytes: usize, peer: &Address) -> bool {
    maps::vtep(*peer).is_some_and(|vtep| bytes > vtep.mtu.into())
}

/// Whether a frame that [`check`] has refused is one for [`check_arp`].
#[inline(always)]
pub fn may_be_shared_arp(packet: &PacketContext, vni: u32) -> bool {
    packet.headers.ethernet.ethertype() == ethernet::ARP && groups::has_multicast(vni)
}

/// Checks that ARP comes from an endpoint of the peer, and claims only what that may use. The frame has no outer headers.
#[inline(never)]
pub fn check_arp(ctx: &TcContext, vni: u32, peer: &Address) -> Result<(), DropReason> {
    let packet = arp::parse(&skb::load(ctx, 0)?).ok_or(DropReason::MalformedNeighbour)?;
    match maps::destination(vni, packet.sender_mac) {
        Some(owner) if owner.ifindex == 0 && owner.vtep == *peer => {
            check_address(vni, &packet.sender, &packet.sender_mac)
        }
        _ => Err(DropReason::NotOwner),
    }
}

/// The index of the destination's host device.
#[inline(never)]
fn destination(vni: u32, ethernet: &ethernet::Header, header: &ip::Header) -> Result<u32, DropReason> {
    if ethernet::is_multicast_or_broadcast(&ethernet.destination)
        || header.destination().is_multicast_or_broadcast()
    {
        return Err(DropReason::Multicast);
    }
    match maps::destination(vni, ethernet.destination) {
        None => Err(DropReason::UnknownDestination),
        Some(elsewhere) if elsewhere.ifindex == 0 => Err(DropReason::NotHere),
        Some(here) => Ok(here.ifindex),
    }
}

/// The index of the host device of a backend on this node, and the backend's slot.
#[inline(always)]
fn backend(vni: u32, ethernet: &ethernet::Header, header: &ip::Header) -> Result<(u32, u32), DropReason> {
    if let Some(slot) = maps::local_backend(vni, ethernet.destination)
        && let Some(backend) = maps::backend(slot)
        // Another backend may have taken the slot meanwhile.
        && backend.mac == ethernet.destination
        && backend.ifindex != 0
        && !header.destination().is_multicast_or_broadcast()
    {
        return Ok((backend.ifindex, slot));
    }
    destination(vni, ethernet, header)?;
    Err(DropReason::NotPublished)
}

/// Whether a merged packet consists of segments or datagrams that the endpoint itself receives. If the IP header does not account
/// for all bytes that are `present`, the kernel has merged whole VXLAN packets.
///
/// A [global] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn ends_at(ifindex: u32, header: *const ip::Header, present: usize, from_outside: bool) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let (Some(header), Some(endpoint)) = (unsafe { header.as_ref() }, maps::endpoint(ifindex)) else {
        return false;
    };
    let own = if header.is_v4() { &endpoint.ip4 } else { &endpoint.ip6 };
    let whole = header.total_length() == 0 || header.total_length() == present;
    let for_it = from_outside || header.destination() == *own;
    endpoint.flags & (endpoint_flag::FORWARDS | endpoint_flag::OF_HOST) == 0
        && whole
        && matches!(header.protocol(), ip::protocol::TCP | ip::protocol::UDP)
        && for_it
}

/// Behind the VXLAN device: returns the VNI of the tunnel that the packet came through, and sets the VTEP of the peer at its other end. Not inlined, so that the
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
