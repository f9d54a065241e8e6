//! Finds the entry of a packet. The context has the packet's headers and its time of arrival.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::Address;
use overlay_abi::cache::{CacheEntry, word};
use overlay_packet::transport::{self, tcp};
use overlay_packet::{ethernet, ip, vxlan};

use crate::atomic;
use crate::packet::context::PacketContext;
use crate::packet::headers::Headers;
use crate::packet::skb;
use crate::packet::transport::Transport;
use crate::state::{cache_state, events, flow_table};
use crate::tunnel::encap::{self, Passage};

/// Whether [`super::send`] can handle a packet that an endpoint sends.
#[inline(always)]
pub fn has_sent(ctx: &TcContext, packet: &mut PacketContext) -> bool {
    has_received(ctx, packet, 0, 0, &Address::NONE)
}

/// Whether [`super::deliver`] can handle the inner frame at `offset`, which `peer` has sent in the network `vni`.
#[inline(always)]
pub fn has_received(
    ctx: &TcContext,
    packet: &mut PacketContext,
    offset: usize,
    vni: u32,
    peer: &Address,
) -> bool {
    let key = &mut packet.draft.key;
    (key.peer, key.vni) = (peer.copy_by_words(), vni);
    find_in_cache(ctx.skb.skb, packet, offset as u32)
}

/// See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_in_cache(skb: *mut __sk_buff, packet: *mut PacketContext, offset: u32) -> bool {
    // SAFETY: `has_received` passes a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return false };
    let ctx = &TcContext::new(skb);
    // A trace takes other ways than other packets, and a monitor must see the reasons.
    if events::wanted() != 0 || !read_key(ctx, packet, offset as usize) {
        return false;
    }
    let (draft, entries) = (&mut packet.draft, cache_state::read(word::ENTRIES));
    draft.hash = draft.key.hash();
    draft.index = ((u64::from(draft.hash) * entries) >> u32::BITS) as u32;
    draft.generation = cache_state::read(word::GENERATION);
    let Some(entry) = super::entry(draft.index).filter(|_| entries != 0) else { return false };
    let is_current = entry.generation == draft.generation && packet.transport.now < entry.expires;
    if is_current && entry.hash != draft.hash {
        // With many more connections than entries, each packet would otherwise write one that nobody reads.
        if core::mem::replace(&mut entry.rival, draft.hash) != draft.hash {
            return false;
        }
    } else if is_current && applies(ctx, packet, entry) {
        (packet.cache_hits, entry.rival) = (packet.cache_hits + 1, 0);
        return true;
    }
    if let Some(trail) = flow_table::trail() {
        trail.start();
        (packet.draft.is_open, packet.draft.backend) = (true, 0);
        // The slow path must not read tables that are older than the generation.
        atomic::fence();
    }
    false
}

#[inline(always)]
fn applies(ctx: &TcContext, packet: &PacketContext, entry: &CacheEntry) -> bool {
    let decision = &entry.decision;
    entry.key.equals_by_words(&packet.draft.key)
        && (decision.was_merged != 0 || !skb::is_gso(ctx))
        && (decision.mtu == 0 || encap::passage(ctx, packet.ip(), decision.mtu) == Some(Passage::Whole))
        && flow_table::are_unchanged(&entry.dependencies)
}

/// Completes the draft's key, and reads the transport header. False if the packet is not plain TCP or UDP from the middle of a
/// connection.
#[inline(always)]
fn read_key(ctx: &TcContext, packet: &mut PacketContext, offset: usize) -> bool {
    let PacketContext { headers, transport, draft, .. } = packet;
    if skb::metadata(ctx).vlan_present != 0 || headers.check(ctx, offset).is_err() {
        return false;
    }
    let header = &headers.ip;
    let (protocol, at) = (header.protocol(), ethernet::LEN + header.length());
    let Some((source_port, destination_port)) = read_ports(ctx, headers, offset + at) else { return false };
    // Otherwise the kernel has merged whole VXLAN packets, and not segments.
    let is_one = || [0, ctx.len() as usize - offset - ethernet::LEN].contains(&header.total_length());
    if header.is_fragment() || skb::is_gso(ctx) && !is_one() {
        return false;
    }
    *transport =
        Transport { protocol, at, source_port, destination_port, ..Transport::unread(transport.now) };
    let key = &mut draft.key;
    (key.source_port, key.destination_port) = (source_port, destination_port);
    (key.protocol, key.offset, key.device) = (protocol.into(), offset as u16, skb::metadata(ctx).ifindex);
    key.link = headers.link();
    key.source = header.source();
    key.destination = header.destination();
    true
}

/// The ports of the transport header at `at`.
#[inline(always)]
fn read_ports(ctx: &TcContext, headers: &Headers, at: usize) -> Option<(u16, u16)> {
    let header = &headers.ip;
    let is_tcp = header.protocol() == ip::protocol::TCP;
    let ([a, b, c, d], flags) = match headers.v4_payload_start() {
        _ if !is_tcp && header.protocol() != ip::protocol::UDP => return None,
        Some(start) => (*start.first_chunk()?, start[tcp::FLAGS_AT]),
        None if header.is_v4() && header.length() != ip::V4_LEN => return None,
        None if is_tcp => skb::load::<{ tcp::LEN }>(ctx, at)
            .ok()
            .and_then(|start| Some((*start.first_chunk()?, start[tcp::FLAGS_AT])))?,
        None => (*skb::load::<{ vxlan::UDP_LEN }>(ctx, at).ok()?.first_chunk()?, 0),
    };
    let is_in_the_middle = !is_tcp || flags & (tcp::SYN | tcp::FIN | tcp::RST) == 0;
    is_in_the_middle.then(|| transport::ports(&[a, b, c, d]))
}
