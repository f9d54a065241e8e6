//! Changes the address family of a packet, see [`overlay_packet::nat64`].

use aya_ebpf::bindings::{
    __sk_buff, BPF_F_ADJ_ROOM_FIXED_GSO, BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR, BPF_F_RECOMPUTE_CSUM,
};
use aya_ebpf::helpers::bpf_skb_store_bytes;
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason};
use overlay_packet::nat64::{self, Payload};
use overlay_packet::reply::{ERROR4_HEADERS_LEN, ERROR6_HEADERS_LEN, Quote, ReplyAddresses};
use overlay_packet::transport::{tcp, udp};
use overlay_packet::{ethernet, icmp, ip};

use super::context::{self, PacketContext};
use super::extension::FRAGMENT_LEN;
use super::transport::Part;
use super::{checksum, global, skb};
use crate::scratch;

/// The bytes of the transport header that an ICMP error quotes: its receiver finds the socket by them.
const QUOTED: usize = 8;

struct Scratch {
    ends: [Address; 2],
    addresses: ReplyAddresses,
    /// A new header, or the quote of an ICMP error.
    header: [u8; ip::V6_LEN + FRAGMENT_LEN],
    error: [u8; ERROR6_HEADERS_LEN],
}

/// Turns a packet of a flow into one of the other family, whose flow has these addresses. The context has its headers and ports
/// before, and its new headers afterwards. The frame starts with its Ethernet header.
#[inline(always)]
pub fn change(
    ctx: &TcContext,
    packet: &mut PacketContext,
    source: &Address,
    destination: &Address,
) -> Result<(), DropReason> {
    // SAFETY: zeros are valid, and no earlier result is in use.
    let scratch = unsafe { scratch::FAMILY.get::<Scratch>() }.ok_or(DropReason::NoNode)?;
    scratch.ends = [source.copy_by_words(), destination.copy_by_words()];
    global::from_number(change_family(ctx.skb.skb, packet))?;
    packet.read(ctx, 0)
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn change_family(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: the caller lends its context and the scratch memory.
    let (Some(packet), Some(scratch)) = (unsafe { (context::of_caller(packet), scratch::FAMILY.get()) })
    else {
        return DropReason::NoNode as u32;
    };
    let ctx = &TcContext::new(skb);
    global::to_number(if packet.is_icmp_error() {
        replace_error(ctx, packet, scratch)
    } else {
        replace_header(ctx, packet, scratch)
    })
}

/// Options and extension headers are left out.
#[inline(always)]
fn replace_header(ctx: &TcContext, packet: &PacketContext, scratch: &mut Scratch) -> Result<(), DropReason> {
    let (old, transport) = (packet.ip(), &packet.transport);
    let (to_v4, old_length) = (!old.is_v4(), transport.at - ethernet::LEN);
    let fragment = match transport.part {
        Part::Whole => 0,
        _ if !to_v4 => old.fragment_field(),
        // The offsets of the fragments count the options behind the fragment header.
        _ if old_length != ip::V6_LEN + FRAGMENT_LEN => return Err(DropReason::Unreadable),
        _ => u16::from_be_bytes(skb::load(ctx, ethernet::LEN + ip::V6_LEN + 2)?),
    };
    let length = old.total_length().saturating_sub(old_length) as u16;
    let payload =
        Payload { protocol: transport.protocol, length, fragment, identification: transport.identification };
    let new_length = write_header(scratch, old, &payload);
    let missing = new_length as i32 - old_length as i32 - set_family(ctx, to_v4)?;
    if missing != 0 {
        skb::adjust_room(ctx, missing, BPF_F_ADJ_ROOM_FIXED_GSO.into(), DropReason::RewriteFailed)?;
    }
    let new_length = core::hint::black_box(new_length).clamp(ip::V4_LEN, scratch.header.len());
    store(ctx, ethernet::LEN, &scratch.header[..new_length])?;
    let (checksum_at, flags) = match transport.protocol {
        _ if transport.part == Part::LaterFragment => return Ok(()),
        ip::protocol::TCP => (tcp::CHECKSUM_AT, BPF_F_PSEUDO_HDR),
        _ => (udp::CHECKSUM_AT, BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0),
    };
    let difference = difference(old, &scratch.ends);
    checksum::replace(ctx, ethernet::LEN + new_length + checksum_at, 0, difference.into(), flags.into())
}

/// Not inlined, like the next one, so that their copies of the addresses do not stay on the stack.
#[inline(never)]
fn write_header(scratch: &mut Scratch, old: &ip::Header, payload: &Payload) -> usize {
    nat64::write_header(&mut scratch.header, old, payload, &scratch.ends)
}

#[inline(never)]
fn difference(old: &ip::Header, ends: &[Address; 2]) -> u32 {
    nat64::difference(old, ends)
}

/// Also updates the sum over the whole packet, which some network cards deliver with it.
#[inline(always)]
fn store(ctx: &TcContext, at: usize, bytes: &[u8]) -> Result<(), DropReason> {
    let (start, length) = (bytes.as_ptr().cast(), bytes.len() as u32);
    // SAFETY: the context is valid, and the slice has this length.
    let result =
        unsafe { bpf_skb_store_bytes(ctx.skb.skb, at as u32, start, length, BPF_F_RECOMPUTE_CSUM.into()) };
    if result == 0 { Ok(()) } else { Err(DropReason::RewriteFailed) }
}

/// Returns by how many bytes the IP header has grown.
#[inline(always)]
fn set_family(ctx: &TcContext, v4: bool) -> Result<i32, DropReason> {
    let ethertype = if v4 { ethernet::IPV4 } else { ethernet::IPV6 };
    skb::store(ctx, ethernet::LEN - 2, &[ethertype.to_be()])?;
    skb::set_family(ctx, v4)
}

/// The new error comes from the flow's other end, whoever has sent the old one.
#[inline(never)]
fn replace_error(ctx: &TcContext, packet: &PacketContext, scratch: &mut Scratch) -> Result<(), DropReason> {
    let (old, link) = (packet.ip(), &packet.headers.ethernet);
    let error = nat64::error(old.is_v4(), skb::load::<{ icmp::LEN }>(ctx, ethernet::LEN + old.length())?);
    let error = error.ok_or(DropReason::UnknownError)?;
    let Scratch { ends: [from, to], addresses, header, error: headers } = scratch;
    (addresses.from, addresses.to) = (from.copy_by_words(), to.copy_by_words());
    (addresses.from_mac, addresses.to_mac) = (link.source, link.destination);
    let (protocol, at) = (packet.transport.protocol, packet.transport.at);
    let length = packet.quoted.total_length().saturating_sub(packet.quoted.length()) as u16;
    let quote =
        |bytes: &[u8]| Quote { length: bytes.len() as u16, sum: overlay_packet::checksum::add(0, bytes) };
    if old.is_v4() {
        ip::write6(header, 0, length, ip::DEFAULT_HOP_LIMIT, protocol, (to, from));
        skb::load_into(ctx, at, &mut header[ip::V6_LEN..])?;
        addresses.write_error6(headers, error, &quote(header));
        return store_error(ctx, false, headers, header);
    }
    let (Some(header), Some(headers)) = (
        header.first_chunk_mut::<{ ip::V4_LEN + QUOTED }>(),
        headers.first_chunk_mut::<ERROR4_HEADERS_LEN>(),
    ) else {
        return Err(DropReason::RewriteFailed);
    };
    ip::write4(header, 0, length.saturating_add(ip::V4_LEN as u16), protocol, to, from);
    skb::load_into(ctx, at, &mut header[ip::V4_LEN..])?;
    addresses.write_error4(headers, error, &quote(header));
    store_error(ctx, true, headers, header)
}

#[inline(always)]
fn store_error<const HEADERS: usize, const QUOTE: usize>(
    ctx: &TcContext,
    v4: bool,
    headers: &[u8; HEADERS],
    quote: &[u8; QUOTE],
) -> Result<(), DropReason> {
    set_family(ctx, v4)?;
    // The kernel resizes no packet that has been encapsulated. An error in IPv4 is the shorter one, and its receiver cuts the rest off.
    if !v4 {
        skb::resize(ctx, HEADERS + QUOTE)?;
    }
    store(ctx, 0, headers)?;
    store(ctx, HEADERS, quote)
}
