//! Asks which device the host's routes choose. There is no default: a packet without a route must not leave, because the route
//! that is missing may be that of a VPN.

use aya_ebpf::bindings::{
    __sk_buff, BPF_FIB_LKUP_RET_FWD_DISABLED, BPF_FIB_LKUP_RET_NO_NEIGH, BPF_FIB_LKUP_RET_NOT_FWDED,
    BPF_FIB_LKUP_RET_SUCCESS, BPF_FIB_LOOKUP_DIRECT, bpf_fib_lookup as Route,
};
use aya_ebpf::helpers::bpf_fib_lookup;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::node_flag;
use overlay_abi::{Address, Node, Tunnel};
use overlay_packet::{ethernet, ip};

use crate::packet::skb;
use crate::{maps, scratch};

/// The kernel's numbers of the address families.
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

#[map]
static TUNNEL: Array<Tunnel> = Array::with_max_entries(1, 0);

/// The tunnel, if it has a device.
#[inline(always)]
pub fn tunnel() -> Option<&'static Tunnel> {
    TUNNEL.get(0).filter(|tunnel| tunnel.ifindex != 0)
}

/// The tunnel, if it is the device that the program runs on.
#[inline(always)]
pub fn this_tunnel(ctx: &TcContext) -> Option<&'static Tunnel> {
    TUNNEL.get(0).filter(|tunnel| tunnel.ifindex == skb::metadata(ctx).ifindex)
}

/// The index of the tunnel's device; 0 if there is none.
#[inline(never)]
pub fn tunnel_device() -> u32 {
    TUNNEL.get(0).map_or(0, |tunnel| tunnel.ifindex)
}

/// The index of the device by which the host reaches a peer's data port; 0 if there is none.
#[inline(always)]
pub fn device_to_peer(ctx: &TcContext, node: &Node, peer: &Address) -> u32 {
    if node.sends_into_tunnel() {
        return tunnel_device();
    }
    match vpn_to_peer(peer) {
        0 if node.flags & node_flag::VPN_ONLY != 0 => node.underlay_ifindex,
        0 => look_up::<true>(ctx, &node.vtep, peer, node.data_port),
        vpn => vpn,
    }
}

/// The device that leads to a peer on the same link, and the MAC addresses of a frame for that peer. `None` if a router lies between
/// both, or if the kernel does not know the neighbour.
#[inline(always)]
pub fn link_to_peer(ctx: &TcContext, node: &Node, peer: &Address) -> Option<(u32, [u16; 6])> {
    let device = look_up::<true>(ctx, &node.vtep, peer, node.data_port);
    // SAFETY: the lookup has returned, and nothing else uses its parameters. It has set all their bytes.
    let (route, next) = unsafe {
        let route = &*parameters()?;
        (route, route.__bindgen_anon_4.ipv6_dst)
    };
    let has_no_gateway = match route.family {
        AF_INET => next[0] == peer.words()[3],
        _ => Address::from_words(next) == *peer,
    };
    let [macs @ .., _] = ethernet::Header::new(route.dmac, route.smac, 0).words();
    (device != 0 && has_no_gateway && route.dmac != [0; 6]).then_some((device, macs))
}

/// Whether the kernel would send a packet for a peer past the VPN that has the node's address, as it does while that is down.
#[inline(always)]
pub fn bypasses_vpn(ctx: &TcContext, node: &Node, peer: &Address) -> bool {
    node.flags & (node_flag::VPN_ONLY | node_flag::TUNNEL_SENDS) == node_flag::VPN_ONLY
        && look_up::<true>(ctx, &node.vtep, peer, node.data_port) != device_to_peer(ctx, node, peer)
}

/// The index of the device by which the host reaches the address `to` from the address `from`; 0 if there is none.
#[inline(always)]
pub fn device(ctx: &TcContext, from: &Address, to: &Address) -> u32 {
    look_up::<true>(ctx, from, to, 0)
}

/// As [`device`], for an address `to` that may be the host's own. The main table alone would name a device for it.
#[inline(always)]
pub fn device_unless_local(ctx: &TcContext, from: &Address, to: &Address) -> u32 {
    look_up::<false>(ctx, from, to, 0)
}

/// For IPv6, the helper ignores `suppress_prefixlength`, by which `wg-quick` hides the default route that its VPN replaces. The
/// agent's lookups do not.
#[inline(never)]
fn vpn_to_peer(peer: &Address) -> u32 {
    maps::vtep(peer.copy_by_words()).map_or(0, |vtep| vtep.vpn)
}

/// `udp_port` is the destination port, for rules that select by it, or 0.
#[inline(always)]
fn look_up<const IS_REMOTE: bool>(ctx: &TcContext, from: &Address, to: &Address, udp_port: u16) -> u32 {
    look_up_route(ctx.skb.skb, from, to, udp_port, IS_REMOTE)
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn look_up_route(
    skb: *mut __sk_buff,
    from: *const Address,
    to: *const Address,
    udp_port: u16,
    is_remote: bool,
) -> u32 {
    // SAFETY: `look_up` passes references. The verifier demands the checks for null.
    let (Some(from), Some(to)) = (unsafe { (from.as_ref(), to.as_ref()) }) else { return 0 };
    let (ctx, Some(node)) = (&TcContext::new(skb), maps::node()) else { return 0 };
    let Some(route) = parameters() else { return 0 };
    // SAFETY: all zero is a valid value, and no other program runs on this CPU until this one ends.
    let route = unsafe {
        route.write_bytes(0, 1);
        &mut *route
    };
    // Without a length, the helper refuses the route if the packet as it is now does not fit the device.
    route.__bindgen_anon_1.tot_len = 1;
    if udp_port != 0 {
        (route.l4_protocol, route.dport) = (ip::protocol::UDP, udp_port.to_be());
    }
    if to.is_v4() {
        route.family = AF_INET;
        (route.__bindgen_anon_3.ipv4_src, route.__bindgen_anon_4.ipv4_dst) = (from.words()[3], to.words()[3]);
    } else {
        route.family = AF_INET6;
        (route.__bindgen_anon_3.ipv6_src, route.__bindgen_anon_4.ipv6_dst) = (from.words(), to.words());
    }
    // To rules, the host's own packets come from loopback. But the helper answers only for a device that forwards packets, and on
    // a host without endpoints, the VXLAN device may be the only one.
    let mut result = ask_kernel(ctx, route, skb::LOOPBACK, 0);
    if result == BPF_FIB_LKUP_RET_FWD_DISABLED {
        result = ask_kernel(ctx, route, node.vxlan_ifindex, 0);
    }
    // For IPv6, the helper stops at a `throw` route, by which Tailscale leaves subnets to the main table. A rule that forbids the
    // packet has the same result, and still drops it when the kernel looks for the next hop.
    if is_remote && result == BPF_FIB_LKUP_RET_NOT_FWDED && route.family == AF_INET6 {
        result = ask_kernel(ctx, route, node.vxlan_ifindex, BPF_FIB_LOOKUP_DIRECT);
    }
    if !matches!(result, BPF_FIB_LKUP_RET_SUCCESS | BPF_FIB_LKUP_RET_NO_NEIGH) {
        return 0;
    }
    // SAFETY: all bytes of the field are set. The helper has put the route's gateway there, if it has one.
    let next = Address::from_words(unsafe { route.__bindgen_anon_4.ipv6_dst });
    let has_gateway = route.family == AF_INET6 && next != to.copy_by_words();
    // The route may be one that `wg-quick` hides, see `vpn_to_peer`.
    if has_gateway && let Some(vpn) = maps::vpn(&from.copy_by_words()) { vpn } else { route.ifindex }
}

#[inline(always)]
fn ask_kernel(ctx: &TcContext, route: &mut Route, incoming_device: u32, flags: u32) -> u32 {
    route.ifindex = incoming_device;
    // SAFETY: the context is valid, and the parameters have the size that is passed.
    unsafe { bpf_fib_lookup(ctx.skb.skb.cast(), route, size_of::<Route>() as i32, flags) as u32 }
}

/// This CPU's memory for a lookup, since the stack has no room for it.
#[inline(always)]
fn parameters() -> Option<*mut Route> {
    scratch::ROUTE.pointer()
}
