//! Next hops: the MAC addresses and outer headers with which packets leave through the underlay device.
//!
//! No helper gives a program the kernel's neighbour entries cheaply enough for every packet. So the kernel routes the first
//! packet to a peer or client, `tc_guard` reads the MAC addresses from it as it leaves, and the next packets are sent with
//! those. Routes and neighbours thus remain the kernel's business. An entry is used for half a second; before it expires, one
//! packet takes the kernel's way again, and the entry is renewed from that.
//!
//! `tc_guard` reads packets only while a lookup has lately found no fresh entry.

use aya_ebpf::bindings::xdp_action;
use aya_ebpf::helpers::{bpf_redirect, bpf_redirect_neigh};
use aya_ebpf::programs::TcContext;
use overlay_abi::notes::Count;
use overlay_abi::{Address, DropReason, Node};
use overlay_packet::{ethernet, ip, transport, vxlan};

use super::notes::{self, CLIENT_HOPS, LATEST_MISS, PEER_HOPS};
use super::{route, xdp_sent};
use crate::clock::{self, MILLISECOND, since};
use crate::packet::outer::Template;
use crate::packet::skb;
use crate::shared::{Plain, Shared, field};

/// How long an entry is used.
const LIFETIME: u64 = 500 * MILLISECOND;
/// The age from which an entry is renewed.
const RENEWAL_AGE: u64 = 250 * MILLISECOND;
/// How long XDP keeps using an entry while it is being renewed, before it lets another packet take the kernel's way.
pub const XDP_RENEWAL_INTERVAL: u64 = 20 * MILLISECOND;
/// tc renews an entry with the first packet that finds it too old.
pub const TC_RENEWAL_INTERVAL: u64 = 0;
/// How long `tc_guard` reads packets after a lookup without success. The kernel may wait for a neighbour's reply meanwhile.
const LEARNING_PERIOD: u64 = 1000 * MILLISECOND;

/// The number of 16-bit words at a packet's start that are MAC addresses.
const MAC_WORDS: usize = 6;
type Macs = [u16; MAC_WORDS];

/// A next hop to `To`. Where two CPUs write one at once, packets go astray until the next renewal at worst.
#[repr(C, align(8))]
pub struct NextHop<To, const WORDS: usize> {
    /// When it was read from a packet.
    learnt: u64,
    /// When a packet last took the kernel's way to renew it.
    renewal_began: u64,
    to: To,
    /// The first bytes of a packet that is sent there.
    headers: [u16; WORDS],
    /// The index of the device by which it leaves.
    device: u32,
}

/// The next hop to a peer's VTEP, with a [`Template`] of all outer headers.
pub type PeerNextHop = Shared<NextHop<Address, { vxlan::HEADERS6_WORDS }>>;
/// The next hop from an address of this host to a client's. A route may depend on both.
pub type ClientNextHop = Shared<NextHop<[Address; 2], MAC_WORDS>>;

/// The next hop to a VTEP, unless the kernel shall find it. The tunnel has none.
#[inline(always)]
pub fn to_peer(node: &Node, vtep: &Address, now: u64, renewal_interval: u64) -> Option<&'static PeerNextHop> {
    if node.sends_into_tunnel() {
        return None;
    }
    let hop = peer(hash(&Address::NONE, vtep))?;
    if hop.is_usable(vtep, with_jumps(now), renewal_interval) { Some(hop) } else { None }
}

/// The next hop to a client, unless the kernel shall find it.
#[inline(always)]
pub fn to_client(ends: &[Address; 2], now: u64, renewal_interval: u64) -> Option<&'static ClientNextHop> {
    let hop = client(hash(&ends[0], &ends[1]))?;
    if hop.is_usable(ends, with_jumps(now), renewal_interval) { Some(hop) } else { None }
}

/// The time by which entries age. It jumps ahead whenever the agent sees a route change, so that all of them expire at once.
#[inline(always)]
fn with_jumps(now: u64) -> u64 {
    now.wrapping_add(notes::read(Count::RouteChanges).wrapping_mul(LIFETIME))
}

/// The hash that selects an element. Different destinations may share one, so an element says whose it is.
#[inline(always)]
fn hash(from: &Address, to: &Address) -> u32 {
    transport::quick_hash(from, to, 0)
}

#[inline(always)]
fn peer(hash: u32) -> Option<&'static PeerNextHop> {
    PEER_HOPS.by_hash(hash)
}

#[inline(always)]
fn client(hash: u32) -> Option<&'static ClientNextHop> {
    CLIENT_HOPS.by_hash(hash)
}

/// The time when a lookup last found no fresh entry; 0 if that never happened.
#[inline(always)]
fn latest_miss() -> Option<&'static Shared<u64>> {
    LATEST_MISS.get(0)
}

impl<To: Plain, const WORDS: usize> Shared<NextHop<To, WORDS>> {
    /// Whether it leads to `to` and is fresh. If not, the packet takes the kernel's way, which is recorded.
    #[inline(always)]
    fn is_usable(&self, to: &To, now: u64, renewal_interval: u64) -> bool {
        let age = since(field!(self.learnt).get(), now);
        let renewing = age < LIFETIME && since(field!(self.renewal_began).get(), now) < renewal_interval;
        if field!(self.to).equals(to) && (age < RENEWAL_AGE || renewing) {
            return true;
        }
        field!(self.renewal_began).set(now);
        if let Some(miss) = latest_miss() {
            miss.set(now);
        }
        false
    }

    /// Whether the element should be overwritten with what a packet to `to` shows.
    #[inline(always)]
    fn is_outdated(&self, to: &To, macs: &Macs, now: u64) -> bool {
        let age = since(field!(self.learnt).get(), now);
        if field!(self.to).equals(to) {
            // Writing for every packet would take the cache line from the other CPUs each time.
            self.headers().iter().zip(macs).any(|(own, seen)| own.get() != *seen) || age >= RENEWAL_AGE
        } else {
            // Two destinations that share an element would otherwise evict each other with every packet.
            age >= LIFETIME
        }
    }

    #[inline(always)]
    pub fn headers(&self) -> &Shared<[u16; WORDS]> {
        field!(self.headers)
    }

    #[inline(always)]
    pub fn device(&self) -> u32 {
        field!(self.device).get()
    }

    #[inline(always)]
    fn set_learnt(&self, to: &To, device: u32, now: u64) {
        field!(self.to).copy_from(to);
        field!(self.device).set(device);
        field!(self.learnt).set(now);
    }
}

/// Sends a packet of the data path that begins with the next hop's MAC addresses.
#[inline(always)]
pub fn transmit(ctx: &TcContext, node: &Node, device: u32) {
    ctx.set_mark(mark_with_next_hop(node));
    skb::redirect_to(device);
}

/// Sends a packet of the data path to a peer. The kernel routes it, and `tc_guard` learns the next hop.
#[inline(always)]
pub fn transmit_to_peer(ctx: &TcContext, node: &Node, peer: &Address) -> Result<(), DropReason> {
    match route::device_to_peer(ctx, node, peer) {
        0 if node.sends_into_tunnel() => return Err(DropReason::NoTunnel),
        0 => return Err(DropReason::NoRoute),
        device => transmit_vxlan(ctx, node, device),
    }
    Ok(())
}

/// Sends VXLAN by the device that [`route::device_to_peer`] has named. No route leads into the tunnel.
#[inline(always)]
pub fn transmit_vxlan(ctx: &TcContext, node: &Node, device: u32) {
    if node.sends_into_tunnel() && device == route::tunnel_device() {
        ctx.set_mark(node.mark);
        skb::redirect_to(device);
    } else {
        transmit_by_route(ctx, node, device);
    }
}

/// Sends a packet of the data path by a device that leads to peers. The kernel routes it, and `tc_guard` learns the next hop.
#[inline(always)]
pub fn transmit_by_route(ctx: &TcContext, node: &Node, device: u32) {
    ctx.set_mark(node.mark);
    // SAFETY: the helper takes plain numbers, and no parameters of its own.
    unsafe { bpf_redirect_neigh(device, core::ptr::null_mut(), 0, 0) };
}

/// Sends an XDP program's packet, which begins with the next hop's MAC addresses. Physical devices have a queue of their own for
/// `XDP_TX`. Some lose redirected packets if they have fewer queues than the host has CPUs.
#[inline(always)]
pub fn transmit_from_xdp(node: &Node, device: u32) -> xdp_action::Type {
    xdp_sent::count();
    if node.xdp_tx != 0 && device == node.underlay_ifindex {
        return xdp_action::XDP_TX;
    }
    // SAFETY: the helper takes plain numbers.
    unsafe { bpf_redirect(device, 0) as xdp_action::Type }
}

/// Sends a packet out of another device than the underlay's. The kernel routes it.
#[inline(always)]
pub fn transmit_through(ctx: &TcContext, device: u32) {
    ctx.set_mark(0);
    // SAFETY: the helper takes plain numbers, and no parameters of its own.
    unsafe { bpf_redirect_neigh(device, core::ptr::null_mut(), 0, 0) };
}

/// The mark of packets from which `tc_guard` has nothing to learn.
#[inline(always)]
pub fn mark_with_next_hop(node: &Node) -> u32 {
    !node.mark
}

/// Learns the next hop from a packet of the data path that the kernel has routed: VXLAN, or a reply to a client.
#[inline(always)]
pub fn learn(ctx: &TcContext, node: &Node) {
    if latest_miss().is_some_and(|miss| miss.get() != 0) {
        learn_after_miss(ctx, node);
    }
}

#[inline(never)]
fn learn_after_miss(ctx: &TcContext, node: &Node) -> Option<()> {
    let now = with_jumps(clock::now());
    if since(latest_miss()?.get(), now) > LEARNING_PERIOD {
        return None;
    }
    let (macs, device) = (words(&skb::load(ctx, 0).ok()?), skb::metadata(ctx).ifindex);
    let mut ends = [Address::NONE; 2];
    read_ends(ctx, &mut ends).ok()?;
    if ends[0] == node.vtep && is_vxlan(ctx, node) {
        learn_peer(node, &ends[1], &macs, (device, now))
    } else {
        let hop = client(hash(&ends[0], &ends[1]))?;
        if hop.is_outdated(&ends, &macs, now) {
            hop.headers().set(macs);
            hop.set_learnt(&ends, device, now);
        }
        Some(())
    }
}

fn words(bytes: &[u8; 2 * MAC_WORDS]) -> Macs {
    core::array::from_fn(|n| u16::from_ne_bytes([bytes[2 * n], bytes[2 * n + 1]]))
}

/// Reads the source and the destination address. Not inlined, so that its copies do not stay on the stack.
#[inline(never)]
fn read_ends(ctx: &TcContext, [from, to]: &mut [Address; 2]) -> Result<(), DropReason> {
    if skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be()) {
        let load = |at| skb::load(ctx, ethernet::LEN + at).map(Address::v4);
        (*from, *to) = (load(12)?, load(16)?);
        return Ok(());
    }
    skb::load_into(ctx, ethernet::LEN + 8, &mut from.0)?;
    skb::load_into(ctx, ethernet::LEN + 24, &mut to.0)
}

/// Whether a packet of the data path from the VTEP's address is VXLAN. Its replies to clients never go to the data port.
#[inline(always)]
fn is_vxlan(ctx: &TcContext, node: &Node) -> bool {
    let (protocol, length) = if node.vtep.is_v4() { (9, ip::V4_LEN) } else { (6, ip::V6_LEN) };
    let udp = skb::load(ctx, ethernet::LEN + protocol).is_ok_and(|[protocol]| protocol == ip::protocol::UDP);
    udp && skb::load(ctx, ethernet::LEN + length)
        .is_ok_and(|header| vxlan::udp_destination(&header) == node.data_port)
}

#[inline(never)]
fn learn_peer(node: &Node, vtep: &Address, macs: &Macs, (device, now): (u32, u64)) -> Option<()> {
    let hop = peer(hash(&Address::NONE, vtep))?;
    if !hop.is_outdated(vtep, macs, now) {
        return None;
    }
    if node.vtep.is_v4() {
        fill_template4(hop.headers(), node, *vtep, macs)
    } else {
        fill_template6(hop.headers(), node, *vtep, macs)
    }
    hop.set_learnt(vtep, device, now);
    Some(())
}

/// Another CPU may use the template at this moment. So it is written at once, and stays the same where nothing has changed.
#[inline(never)]
fn fill_template4(template: &Template, node: &Node, vtep: Address, macs: &Macs) {
    let mut headers = outer(node, vtep).v4(&ethernet::Header::EMPTY);
    headers[..MAC_WORDS].copy_from_slice(macs);
    template.iter().zip(&headers).for_each(|(word, value)| word.set(*value));
}

#[inline(never)]
fn fill_template6(template: &Template, node: &Node, vtep: Address, macs: &Macs) {
    let mut headers = outer(node, vtep).v6(&ethernet::Header::EMPTY);
    headers[..MAC_WORDS].copy_from_slice(macs);
    template.iter().zip(&headers).for_each(|(word, value)| word.set(*value));
}

#[inline(always)]
fn outer(node: &Node, vtep: Address) -> vxlan::OuterHeaders {
    vxlan::OuterHeaders {
        source: node.vtep,
        destination: vtep,
        source_port: 0,
        destination_port: node.data_port,
        vni: 0,
        ecn: 0,
        inner_length: 0,
    }
}
