//! Finds the entry of the key in the draft.

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::{CacheEntry, Decision, exit, word};
use overlay_packet::{ethernet, ip};

use crate::packet::context::{PacketContext, Tags};
use crate::packet::skb;
use crate::packet::transport::Transport;
use crate::state::{cache_state, events, flow_table};
use crate::tunnel::encap;
use crate::{atomic, clock};

/// A connection takes an element after so many packets in a row there. Otherwise short connections, and many more busy ones than there
/// are elements, would write entries that nobody reads.
const PACKETS_BEFORE_ENTRY: u8 = 4;

/// The agent sets the size.
#[map]
static CACHE: PerCpuArray<CacheEntry> = PerCpuArray::with_max_entries(1, 0);

#[inline(always)]
pub(super) fn entry(index: u32) -> Option<&'static mut CacheEntry> {
    // SAFETY: no other program runs on this CPU until this one ends.
    CACHE.get_ptr_mut(index).map(|entry| unsafe { &mut *entry })
}

/// The decision that holds for the frame at `offset`. Without one, the draft is opened if the connection may have the element.
#[inline(always)]
pub(super) fn decision(
    ctx: &TcContext,
    packet: &mut PacketContext,
    offset: usize,
) -> Option<&'static Decision> {
    let entries = cache_state::read(word::ENTRIES);
    // A trace takes other ways than other packets, and a monitor must see the reasons.
    if entries == 0 || events::wanted() != 0 {
        return None;
    }
    let hash = packet.draft.key.hash();
    let (index, tag) = ((u64::from(hash) * entries) >> u32::BITS, hash as u16);
    if !may_have(packet.cache_tags.get_mut(index as usize)?, tag) {
        return None;
    }
    (packet.draft.index, packet.draft.tag) = (index as u32, tag);
    let (generation, now) = (cache_state::read(word::GENERATION), clock::now());
    let (protocol, (source_port, destination_port)) = (packet.draft.key.protocol(), packet.draft.key.ports());
    let at = ethernet::LEN + if packet.ip().is_v4() { ip::V4_LEN } else { ip::V6_LEN };
    packet.transport = Transport { protocol, at, source_port, destination_port, ..Transport::unread(now) };
    let entry = entry(packet.draft.index)?;
    if entry.generation == generation
        && now < entry.expires
        && entry.key.equals_by_words(&packet.draft.key)
        && has_fitting_size(ctx, packet, &entry.decision, offset)
        && flow_table::are_unchanged(&entry.dependencies)
    {
        packet.cache_hits += 1;
        return Some(&entry.decision);
    }
    flow_table::trail()?.start();
    let draft = &mut packet.draft;
    draft.generation = generation;
    (draft.is_open, draft.backend, draft.header) = (true, 0, packet.headers.ip);
    // The slow path must not read tables that are older than the generation.
    atomic::fence();
    None
}

/// Whether the connection has the element, or has just sent enough packets to take it.
#[inline(always)]
fn may_have(tags: &mut Tags, tag: u16) -> bool {
    if tags.owner == tag {
        tags.packets = 0;
        return true;
    }
    let earlier = if tags.rival == tag as u8 { tags.packets } else { 0 };
    (tags.rival, tags.packets) = (tag as u8, earlier.wrapping_add(1));
    earlier >= PACKETS_BEFORE_ENTRY
}

/// Only frames without outer headers go to peers.
#[inline(always)]
fn has_fitting_size(ctx: &TcContext, packet: &PacketContext, decision: &Decision, offset: usize) -> bool {
    (decision.was_merged != 0 || !skb::is_gso(ctx))
        && (offset != 0 || decision.exit != exit::PEER || encap::fits(ctx, packet.ip(), decision.mtu.into()))
}
