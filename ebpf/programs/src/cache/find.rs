//! Finds the entry of the key in the draft.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::{CacheEntry, Decision, exit, word};
use overlay_packet::{ethernet, ip};

use super::{renew, table};
use crate::packet::context::PacketContext;
use crate::packet::skb;
use crate::packet::transport::Transport;
use crate::shared::{Shared, field};
use crate::state::{cache_state, events, flow_table};
use crate::tunnel::encap;
use crate::{atomic, clock};

/// One miss in so many begins a draft for its pair, which is in vain if the pair's connections have flows. It is prime, so that no packet of
/// a pattern is always left out.
const MISSES_FOR_PAIR: u64 = 61;

/// Copies the decision that holds for the frame at `offset` into the draft. Without one, the draft is opened if the connection may
/// have an entry.
#[inline(always)]
pub(super) fn decision(ctx: &TcContext, packet: &mut PacketContext, offset: usize) -> Option<()> {
    find_decision(ctx.skb.skb, packet, offset).then_some(())
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_decision(skb: *mut __sk_buff, packet: *mut PacketContext, offset: usize) -> bool {
    // SAFETY: the caller passes a mutable reference. The verifier demands the check for null.
    unsafe { packet.as_mut() }.and_then(|packet| search(&TcContext::new(skb), packet, offset)).is_some()
}

#[inline(always)]
fn search(ctx: &TcContext, packet: &mut PacketContext, offset: usize) -> Option<()> {
    // A trace takes other ways than other packets, and a monitor must see the reasons.
    if cache_state::read(word::ENTRIES) == 0 || events::wanted() != 0 {
        return None;
    }
    let Some((hash, way)) = place(packet) else {
        packet.cache_misses += 1;
        return None;
    };
    let (protocol, (source_port, destination_port)) = (packet.draft.key.protocol(), packet.draft.key.ports());
    let at = ethernet::LEN + if packet.ip().is_v4() { ip::V4_LEN } else { ip::V6_LEN };
    packet.transport =
        Transport { protocol, at, source_port, destination_port, ..Transport::unread(clock::now()) };
    (packet.draft.hash, packet.draft.generation) = (hash, cache_state::read(word::GENERATION));
    // Nothing that is read from here on may be older than the generation.
    atomic::fence();
    if let Some(way) = way
        && holds(ctx, packet, table::entry(hash, way)?, offset)
    {
        packet.cache_hits += 1;
        return Some(());
    }
    packet.cache_misses += 1;
    flow_table::start_trail();
    let draft = &mut packet.draft;
    (draft.is_open, draft.backend, draft.header) = (true, 0, packet.headers.ip);
    None
}

/// The hash of the key that the packet goes by, and the way that probably has its entry. `None` if it has none, and gets none now.
///
/// The first packets of a connection begin no draft of its own, so that short connections write no entries. They use that of their pair.
#[inline(always)]
fn place(packet: &mut PacketContext) -> Option<(u32, Option<usize>)> {
    let key = &mut packet.draft.key;
    if !key.is_of_pair() {
        let hash = key.hash();
        let bucket = table::bucket(hash)?;
        let way = bucket.find(hash);
        if way.is_some() || bucket.admits(hash) {
            return Some((hash, way));
        }
        if key.protocol() != ip::protocol::TCP {
            return None;
        }
        key.widen();
    }
    let hash = key.hash();
    let way = table::bucket(hash)?.find(hash);
    (way.is_some() || packet.cache_misses.is_multiple_of(MISSES_FOR_PAIR)).then_some((hash, way))
}

/// Copies an entry's decision, and returns whether the slow path would make the same one.
#[inline(always)]
fn holds(ctx: &TcContext, packet: &mut PacketContext, entry: &Shared<CacheEntry>, offset: usize) -> bool {
    // A sequence lock: without its lowest bit, the version of an entry that is being written fails the comparison below.
    let version = field!(entry.version).get() & !1;
    atomic::fence();
    field!(entry.decision).copy_to(&mut packet.draft.decision);
    let generation = field!(entry.generation).get();
    // The bucket has only a part of the hash, so the entry may be another connection's.
    if !field!(entry.key).equals(&packet.draft.key) {
        return false;
    }
    atomic::fence();
    // Another CPU may have written the entry during the copy, which then mixes two decisions.
    if field!(entry.version).get() != version {
        return false;
    }
    // A flow on which the decision rests may have ended, or one that was missing may have been stored.
    if !flow_table::are_unchanged(&packet.draft.decision.dependencies) {
        return false;
    }
    // The agent has written to the maps since. That invalidates the entry, unless it was only about other addresses.
    if generation != packet.draft.generation {
        if !renew::is_unaffected(packet, generation) {
            return false;
        }
        entry.change(version, || field!(entry.generation).set(packet.draft.generation));
    }
    let now = packet.transport.now;
    // Hits do not touch the flows, which would otherwise expire under a busy connection.
    if now >= field!(entry.renewal).get() {
        if !renew::renew_flows(ctx.skb.skb, packet, offset) {
            return false;
        }
        // This needs no lock: a connection that has just taken the entry has written the same time.
        field!(entry.renewal).set(renew::next_time(now));
    }
    has_fitting_size(ctx, packet, &packet.draft.decision, offset)
}

/// Whether the packet's size suits the cached decision. The slow path treats merged packets differently from single ones, and answers
/// one that is too big for the path to a peer. Only frames without outer headers go to peers.
#[inline(always)]
fn has_fitting_size(ctx: &TcContext, packet: &PacketContext, decision: &Decision, offset: usize) -> bool {
    (decision.was_merged != 0 || !skb::is_gso(ctx))
        && (offset != 0 || decision.exit != exit::PEER || encap::fits(ctx, packet.ip(), decision.mtu.into()))
}
