//! Echoes on the data port, see [`overlay_packet::echo`]. The program replies to peers' requests, and records their replies for
//! the agent.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::helpers::bpf_ktime_get_ns;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;
use overlay_abi::map::VTEPS_SIZE;
use overlay_abi::{Address, DropReason, Echoes, Node, VtepKey};
use overlay_packet::echo::{Echo, EchoKind, FROM_AT, IN_CLEAR, KIND_AT, LEN, TIME_MASK, VNI, is_probe};
use overlay_packet::{ethernet, ip, vxlan};

use crate::maps;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::shared::{self, field};
use crate::state::next_hop;

/// The agent makes the entries, for the peers that it asks.
#[map]
static ECHOES: HashMap<VtepKey, Echoes> = HashMap::pinned(VTEPS_SIZE, BPF_F_NO_PREALLOC);

/// Handles the frame in VNI 0 behind the plain header `outer`.
///
/// A node that is no peer yet gets no reply, so it learns that this node would not accept its packets. That is not counted as a
/// drop: a node that joins is soon known, and asks again.
#[inline(never)]
pub fn receive(ctx: &TcContext, outer: &ip::Header) -> Outcome {
    let at = if outer.is_v4() { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN };
    let sender = &outer.source();
    let Some(echo) = Echo::read(&skb::load::<LEN>(ctx, at)?) else {
        return Err(DropReason::UnknownNetwork);
    };
    // The reply to a direct request comes from this node's own address.
    let peer = if echo.kind == EchoKind::DirectReply { &echo.from } else { sender };
    if maps::vtep(*peer).is_none() {
        return Ok(Verdict::Consumed);
    }
    let node = maps::node().ok_or(DropReason::NoNode)?;
    record(peer, echo.kind, echo.id);
    match echo.kind {
        EchoKind::Request => reply(ctx, node, at, sender, &node.vtep, EchoKind::Reply, echo.id)?,
        EchoKind::DirectRequest => {
            reply(ctx, node, at, sender, sender, EchoKind::DirectReply, echo.id)?;
        }
        EchoKind::Reply | EchoKind::DirectReply => return Ok(Verdict::Consumed),
    }
    Ok(Verdict::Redirect)
}

/// Notes an echo of a peer for the agent.
#[inline(always)]
fn record(peer: &Address, kind: EchoKind, id: u64) {
    // SAFETY: a key is only an address.
    let key = unsafe { &*core::ptr::from_ref(peer).cast::<VtepKey>() };
    let Some(echoes) = shared::entry(&ECHOES, key) else { return };
    // SAFETY: the helper only reads the clock.
    let now = unsafe { bpf_ktime_get_ns() };
    match kind {
        EchoKind::Request => field!(echoes.last_request).set(now),
        EchoKind::Reply if id == IN_CLEAR => _ = field!(echoes.replies_in_clear).add(1),
        EchoKind::Reply if is_probe(id) => {
            field!(echoes.round_trip).set(((now / 1000).wrapping_sub(id) & TIME_MASK) * 1000);
            field!(echoes.replies).add(1);
        }
        EchoKind::Reply => field!(echoes.answered).set(id),
        EchoKind::DirectRequest => {}
        EchoKind::DirectReply => field!(echoes.answered_directly).set(id),
    }
}

/// Sends the frame back with new outer headers, by the route to the peer. The source port differs from request to request, so
/// that each of several paths is tried. To a firewall, this is a packet to the data port and not a reply from it.
#[inline(always)]
fn reply(
    ctx: &TcContext,
    node: &Node,
    at: usize,
    peer: &Address,
    source: &Address,
    kind: EchoKind,
    id: u64,
) -> Result<(), DropReason> {
    skb::store(ctx, at + KIND_AT, &kind.bytes())?;
    skb::store(ctx, at + FROM_AT, &node.vtep.0)?;
    let outer = vxlan::OuterHeaders {
        source: *source,
        destination: *peer,
        source_port: vxlan::source_port(id as u32),
        destination_port: node.data_port,
        vni: VNI,
        ecn: 0,
        inner_length: ctx.len() as usize - at,
    };
    let inner = ethernet::Header::new([0; 6], [0; 6], overlay_packet::echo::ETHERTYPE);
    if node.vtep.is_v4() {
        skb::store(ctx, 0, &outer.v4(&inner))?;
    } else {
        skb::store(ctx, 0, &outer.v6(&inner))?;
    }
    next_hop::transmit_to_peer(ctx, node, peer)
}
