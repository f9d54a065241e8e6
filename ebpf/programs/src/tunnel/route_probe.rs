//! Proves that a pair of endpoints can [route directly](super::direct_routing), by an exchange of [probes](overlay_packet::route_probe).
//!
//! The pair's busy connections ask for the probes, and the programs make and answer them. So a quiet pair costs nothing, and no agent is
//! needed. A program cannot create a packet. It sends a copy of the segment to `tc_guard`, which rewrites that.
//!
//! The functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::direct_routing::{Pair, Route};
use overlay_abi::notes::Count;
use overlay_abi::{Address, Node, mark_to_probe};
use overlay_packet::reply::ReplyAddresses;
use overlay_packet::route_probe::{HOP_LIMIT, LEN4, LEN6, Probe, Step};
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip};

use crate::clock::{self, MILLISECOND};
use crate::packet::checksum;
use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Verdict};
use crate::shared::{Shared, field};
use crate::state::{direct_routes, next_hop, notes, pace, route};
use crate::{maps, scratch};

/// A node begins at most one exchange in this time, on average. Busy pairs ask more often than others, and so get most of them.
const EXCHANGE_COST: u64 = MILLISECOND;
const EXCHANGE_BURST: u64 = 100 * MILLISECOND;
/// The key under which [`pace`] counts them. No other sender has it.
const SENDER: u64 = u64::MAX;

/// The probe that this CPU handles. `tc_guard` runs in the middle of `tc_endpoint`, and so must leave the packet's context alone.
struct Scratch {
    header: ip::Header,
    pair: Pair,
    addresses: ReplyAddresses,
    frame: [u8; LEN6],
}

/// Whether a TCP segment without IP options is a probe, and what it says. The frame starts with its Ethernet header.
#[inline(always)]
pub fn read(ctx: &TcContext, node: &Node, header: &ip::Header) -> Option<Probe> {
    if header.hop_limit() != HOP_LIMIT {
        return None;
    }
    let start = skb::load(ctx, ethernet::LEN + header.length()).ok()?;
    Probe::read(start).filter(|probe| probe.port == node.data_port)
}

/// Begins an exchange for the segment in the context, if two endpoints own its addresses and both nodes have the setting.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn ask_for_probe(
    skb: *mut __sk_buff,
    packet: *const PacketContext,
    vni: u32,
    peer: *const Address,
) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(packet), Some(peer)) = (unsafe { (packet.as_ref(), peer.as_ref()) }) else { return false };
    ask(&TcContext::new(skb), packet, vni, peer).is_some()
}

#[inline(always)]
fn ask(ctx: &TcContext, packet: &PacketContext, vni: u32, peer: &Address) -> Option<()> {
    let (link, header) = (&packet.headers.ethernet, packet.ip());
    maps::vtep(peer.copy_by_words()).filter(|vtep| vtep.may_route_directly != 0)?;
    maps::neighbour(vni, header.source()).filter(|mac| **mac == link.source)?;
    maps::neighbour(vni, header.destination()).filter(|mac| **mac == link.destination)?;
    let (node, route) = (maps::node()?, direct_routes::slot(&header.source(), &header.destination())?);
    pace::admit(SENDER, EXCHANGE_COST, EXCHANGE_BURST).then_some(())?;
    field!(route.asked).set(packet.transport.now);
    packet.headers.write(ctx).ok()?;
    ctx.set_mark(mark_to_probe(node.mark));
    skb::copy_to(ctx, node.underlay_ifindex);
    Some(())
}

/// Turns the copy that [`ask_for_probe`] has sent into the first probe.
#[inline(always)]
pub fn begin(ctx: &TcContext) -> Verdict {
    if begin_probe(ctx.skb.skb) { Verdict::Redirect } else { Verdict::Consumed }
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn begin_probe(skb: *mut __sk_buff) -> bool {
    let ctx = &TcContext::new(skb);
    let begin = || {
        // SAFETY: only this function and `answer_probe` use the part, and neither calls the other. Zeros are valid.
        let scratch = unsafe { scratch::ROUTE_PROBE.get::<Scratch>() }?;
        read_header(ctx, &mut scratch.header)?;
        let vni = maps::endpoint(skb::metadata(ctx).ingress_ifindex)?.vni;
        let (pair, header) = (&mut scratch.pair, &scratch.header);
        (pair.local, pair.remote, pair.vni) = (header.source(), header.destination(), vni);
        complete(ctx, pair)?;
        direct_routes::hold(pair, clock::now())?;
        send(ctx, scratch, Step::FIRST)
    };
    begin().is_some()
}

/// Notes a probe that has arrived, and turns it into the next one. One that its peer has not sent changes nothing.
#[inline(never)]
pub fn answer(ctx: &TcContext) -> Verdict {
    let answer = || {
        // SAFETY: as in `begin_probe`.
        let scratch = unsafe { scratch::ROUTE_PROBE.get::<Scratch>() }?;
        read_header(ctx, &mut scratch.header)?;
        let (pair, header) = (&mut scratch.pair, &scratch.header);
        let Probe { step, vni, .. } = read(ctx, maps::node()?, header)?;
        (pair.local, pair.remote, pair.vni) = (header.destination(), header.source(), vni);
        complete(ctx, pair)?;
        is_from_peer(ctx, pair.device, pair.node_macs).then_some(())?;
        note(direct_routes::hold(pair, clock::now())?, step);
        send(ctx, scratch, step.next()?)
    };
    answer().map_or(Verdict::Consumed, |()| Verdict::Redirect)
}

#[inline(always)]
fn note(route: &Shared<Route>, step: Step) {
    let now = field!(route.held).get();
    if notes::read(Count::Probed) == 0 {
        notes::write(Count::Probed, 1);
    }
    field!(route.heard).release(now);
    if step.is_proof() {
        field!(route.proven).set(now);
    }
}

/// Whether the frame has come by this device, from the node to which frames with these MAC addresses go.
#[inline(always)]
pub fn is_from_peer(ctx: &TcContext, device: u32, macs: [u16; 6]) -> bool {
    skb::metadata(ctx).ifindex == device && ctx.load::<[u16; 6]>(0).is_ok_and(|link| link == swapped(macs))
}

/// The MAC addresses of a frame in the other direction.
#[inline(always)]
pub const fn swapped([d0, d1, d2, s0, s1, s2]: [u16; 6]) -> [u16; 6] {
    [s0, s1, s2, d0, d1, d2]
}

#[inline(always)]
fn read_header(ctx: &TcContext, header: &mut ip::Header) -> Option<()> {
    let v4 = skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be());
    skb::load_ip_header(ctx, ethernet::LEN, v4, header).then_some(())
}

/// Fills in the rest of a pair from its addresses and its VNI. `None` unless a local endpoint has the one address, and the other
/// belongs to an endpoint of a peer on the same link.
#[inline(never)]
fn complete(ctx: &TcContext, pair: &mut Pair) -> Option<()> {
    let own = *maps::neighbour(pair.vni, pair.local.copy_by_words())?;
    let other = *maps::neighbour(pair.vni, pair.remote.copy_by_words())?;
    pair.endpoint_macs = macs(&ethernet::Header::new(other, own, 0));
    maps::destination(pair.vni, own).filter(|it| it.ifindex != 0)?;
    pair.vtep = maps::destination(pair.vni, other).filter(|it| it.ifindex == 0)?.vtep.copy_by_words();
    maps::vtep(pair.vtep.copy_by_words()).filter(|vtep| vtep.may_route_directly != 0)?;
    let node = maps::node()?;
    (pair.device, pair.node_macs) = route::link_to_peer(ctx, node, &pair.vtep)?;
    (pair.device == node.underlay_ifindex).then_some(())
}

/// Both MAC addresses of a header.
#[inline(always)]
pub const fn macs(link: &ethernet::Header) -> [u16; 6] {
    let [macs @ .., _] = link.words();
    macs
}

/// Replaces the frame by a probe of the pair, and redirects it to the peer.
#[inline(never)]
fn send(ctx: &TcContext, Scratch { header, pair, addresses, frame }: &mut Scratch, step: Step) -> Option<()> {
    let (node, mut link) = (maps::node()?, ethernet::Header::EMPTY);
    link.set_macs(&pair.node_macs);
    (addresses.to_mac, addresses.from_mac) = (link.destination, link.source);
    (addresses.to, addresses.from) = (pair.remote.copy_by_words(), pair.local.copy_by_words());
    let offloaded = checksum::is_offloaded(ctx, ethernet::LEN + header.length() + tcp::CHECKSUM_AT).ok()?;
    let probe = Probe { step, port: node.data_port, vni: pair.vni };
    if header.is_v4() {
        let frame = frame.first_chunk_mut::<LEN4>()?;
        probe.write4(frame, addresses, offloaded);
        skb::resize(ctx, LEN4).and_then(|()| skb::store(ctx, 0, frame)).ok()?;
    } else {
        probe.write6(frame, addresses, offloaded);
        skb::resize(ctx, LEN6).and_then(|()| skb::store(ctx, 0, frame)).ok()?;
    }
    next_hop::transmit(ctx, node, pair.device);
    Some(())
}
