//! Rejects packets that cannot be delivered: with a reset over TCP, else with an ICMP error. The program turns the packet itself
//! into the reply and sends it back out of the device that it came in through.
//!
//! Resets, multicasts, broadcasts and later fragments get no reply, and ICMP errors are rate-limited (RFC 4443, section 2.4).

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::bpf_csum_diff;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::service_flag;
use overlay_abi::{DropReason, node_local};
use overlay_packet::reply::{
    ERROR4_HEADERS_LEN, ERROR6_HEADERS_LEN, IcmpError, MAX_QUOTE_LEN, Quote, RESET4_LEN, RESET6_LEN,
    ReplyAddresses,
};
use overlay_packet::transport::{tcp, udp};
use overlay_packet::{checksum, ethernet, ip};

use crate::clock::{self, MILLISECOND};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::transport::{Part, Transport};
use crate::packet::{checksum as packet_checksum, extension, skb};
use crate::state::events;

/// The average distance between ICMP errors, on each CPU.
const ERROR_INTERVAL: u64 = MILLISECOND;
/// The number of ICMP errors that may leave in a burst.
const ERROR_BURST: u64 = 100;

/// The bytes of a UDP packet that an ICMP error quotes: its sender finds the socket by them.
const UDP_QUOTED: usize = 8;

struct Scratch {
    /// When the next ICMP error would leave if all left at the average distance.
    next_error: u64,
    addresses: ReplyAddresses,
    quote: Quote,
    tcp: [u8; tcp::LEN],
    frame: [u8; RESET6_LEN],
    quoted: [u8; MAX_QUOTE_LEN],
}

/// This CPU's scratch memory.
///
/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
unsafe fn scratch<'a>() -> Option<&'a mut Scratch> {
    // SAFETY: zeros are valid, and the caller vouches for the earlier results.
    unsafe { crate::scratch::REPLY.get() }
}

/// Rejects a packet of a service, and counts it as dropped for that reason. The sender gets no reply if the service is set to
/// drop silently. The frame starts with its Ethernet header and is unchanged.
#[inline(never)]
pub fn service_packet(
    ctx: &TcContext,
    packet: &PacketContext,
    service_slot: u32,
    reason: DropReason,
) -> Result<(), DropReason> {
    let service = maps::service(service_slot).ok_or(reason)?;
    if service.flags & service_flag::DROP != 0 || packet.transport.part == Part::LaterFragment {
        return Err(reason);
    }
    // SAFETY: a caller that has an earlier result does not use it again.
    let scratch = unsafe { scratch() }.ok_or(reason)?;
    scratch.addresses = reversed(packet);
    if packet.transport.protocol == ip::protocol::TCP {
        reset(ctx, packet).map_err(|_| reason)?;
    } else {
        error(ctx, packet.ip(), 0).map_err(|_| reason)?;
    }
    events::count_drop(reason);
    maps::count_service_drop(service_slot, reason);
    Ok(())
}

/// From the packet's destination to its source.
#[inline(always)]
fn reversed(packet: &PacketContext) -> ReplyAddresses {
    ReplyAddresses {
        from_mac: packet.headers.ethernet.destination,
        from: packet.ip().destination(),
        to_mac: packet.headers.ethernet.source,
        to: packet.ip().source(),
    }
}

/// Tells the sender of a service's packet which size fits, in bytes.
#[inline(never)]
pub fn too_big_for_service(ctx: &TcContext, packet: &PacketContext, mtu: u16) -> Result<(), DropReason> {
    // SAFETY: a caller that has an earlier result does not use it again.
    let scratch = unsafe { scratch() }.filter(|_| !packet.is_icmp_error()).ok_or(DropReason::TooBig)?;
    scratch.addresses = reversed(packet);
    error(ctx, packet.ip(), mtu).map_err(|_| DropReason::TooBig)
}

/// Tells the sender which size fits, in bytes. A packet that may be fragmented is dropped instead.
#[inline(always)]
pub fn too_big(
    ctx: &TcContext,
    addresses: &ReplyAddresses,
    header: &ip::Header,
    mtu: u16,
) -> Result<(), DropReason> {
    if !header.dont_fragment() {
        return Err(DropReason::TooBig);
    }
    // SAFETY: a caller that has an earlier result does not use it again.
    let scratch = unsafe { scratch() }.ok_or(DropReason::TooBig)?;
    scratch.addresses = *addresses;
    error(ctx, header, mtu).map_err(|_| DropReason::TooBig)
}

/// The sender gets no reply.
struct NoReply;

impl From<DropReason> for NoReply {
    fn from(_: DropReason) -> Self {
        Self
    }
}

/// Whether the packet's sender may get a reply at all.
#[inline(always)]
fn may_reply(addresses: &ReplyAddresses) -> bool {
    let is_group = addresses.to.is_multicast_or_broadcast() && node_local::ifindex(&addresses.to).is_none();
    !ethernet::is_multicast_or_broadcast(&addresses.from_mac) && !is_group && !addresses.to.is_none()
}

/// Turns a TCP packet into a reset. A packet with IPv4 options gets none, because the reply would lose them.
#[inline(always)]
fn reset(ctx: &TcContext, packet: &PacketContext) -> Result<(), NoReply> {
    if reply_with_reset(ctx.skb.skb, packet) { Ok(()) } else { Err(NoReply) }
}

/// A global function, so that the kernel verifies it once and not for each call.
#[unsafe(no_mangle)]
extern "C" fn reply_with_reset(skb: *mut __sk_buff, packet: *const PacketContext) -> bool {
    // SAFETY: `reset` passes a reference. The verifier demands the check for null.
    let packet = unsafe { packet.as_ref() };
    packet.is_some_and(|packet| try_reset(&TcContext::new(skb), packet.ip(), &packet.transport).is_ok())
}

#[inline(always)]
fn try_reset(ctx: &TcContext, header: &ip::Header, transport: &Transport) -> Result<(), NoReply> {
    // SAFETY: a caller that has an earlier result does not use it again.
    let scratch = unsafe { scratch() }.ok_or(NoReply)?;
    if transport.flags & tcp::RST != 0 || !may_reply(&scratch.addresses) {
        return Err(NoReply);
    }
    if header.is_v4() && header.length() != ip::V4_LEN {
        return Err(NoReply);
    }
    skb::load_into(ctx, transport.at, &mut scratch.tcp)?;
    let present = (ctx.len() as usize).saturating_sub(ethernet::LEN);
    let total = if header.total_length() == 0 { present } else { header.total_length() };
    let headers = transport.at - ethernet::LEN + usize::from(scratch.tcp[12] >> 4) * 4;
    let payload = total.saturating_sub(headers) as u32;
    let offloaded = packet_checksum::is_offloaded(ctx, transport.at + tcp::CHECKSUM_AT)?;
    if header.is_v4() {
        write_reset4(ctx, scratch, payload, offloaded)?
    } else {
        // The device expects an offloaded checksum where the segment began, so IPv6's options must go in front of it.
        if let options @ 1.. = transport.at as i32 - (ethernet::LEN + ip::V6_LEN) as i32 {
            skb::adjust_room(ctx, -options, 0, DropReason::RewriteFailed)?;
        }
        write_reset6(ctx, scratch, payload, offloaded)?
    }
    skb::redirect_back(ctx);
    Ok(())
}

#[inline(never)]
fn write_reset4(
    ctx: &TcContext,
    scratch: &mut Scratch,
    payload: u32,
    offloaded: bool,
) -> Result<(), NoReply> {
    let Some(frame) = scratch.frame.first_chunk_mut::<RESET4_LEN>() else { return Err(NoReply) };
    scratch.addresses.write_reset4(frame, &scratch.tcp, payload, offloaded);
    skb::resize(ctx, RESET4_LEN)?;
    Ok(skb::store(ctx, 0, frame)?)
}

#[inline(never)]
fn write_reset6(
    ctx: &TcContext,
    scratch: &mut Scratch,
    payload: u32,
    offloaded: bool,
) -> Result<(), NoReply> {
    scratch.addresses.write_reset6(&mut scratch.frame, &scratch.tcp, payload, offloaded);
    skb::resize(ctx, RESET6_LEN)?;
    Ok(skb::store(ctx, 0, &scratch.frame)?)
}

/// Turns a packet into an ICMP error about it: that it does not fit `mtu`, or with MTU 0 that its port is unreachable.
#[inline(always)]
fn error(ctx: &TcContext, header: &ip::Header, mtu: u16) -> Result<(), NoReply> {
    if reply_with_error(ctx.skb.skb, header, mtu) { Ok(()) } else { Err(NoReply) }
}

/// A global function, so that the kernel verifies it once and not for each call.
#[unsafe(no_mangle)]
extern "C" fn reply_with_error(skb: *mut __sk_buff, header: *const ip::Header, mtu: u16) -> bool {
    let error = if mtu == 0 { IcmpError::PortUnreachable } else { IcmpError::TooBig(mtu) };
    // SAFETY: `error` passes a reference. The verifier demands the check for null.
    let header = unsafe { header.as_ref() };
    header.is_some_and(|header| try_error(&TcContext::new(skb), header, error).is_ok())
}

#[inline(always)]
fn try_error(ctx: &TcContext, header: &ip::Header, error: IcmpError) -> Result<(), NoReply> {
    // SAFETY: a caller that has an earlier result does not use it again.
    let scratch = unsafe { scratch() }.ok_or(NoReply)?;
    if header.is_later_fragment() || !may_reply(&scratch.addresses) || !is_within_rate(scratch) {
        return Err(NoReply);
    }
    let upper = extension::behind_options(ctx, header);
    let offloaded = clear_offloaded_checksum(ctx, upper.protocol, upper.at)?;
    let ip_length = upper.at - ethernet::LEN;
    let most = match error {
        IcmpError::TooBig(_) => MAX_QUOTE_LEN,
        IcmpError::PortUnreachable => ip_length + UDP_QUOTED,
    };
    let length = most.min(ctx.len() as usize - ethernet::LEN);
    skb::resize(ctx, ethernet::LEN + length)?;
    // The bytes under an offloaded checksum add up to nothing once the checksum is computed.
    let sum = sum(ctx, scratch, if offloaded { ip_length } else { length })?;
    scratch.quote = Quote { length: length as u16, sum };
    if header.is_v4() {
        prepend_error4(ctx, scratch, error)?
    } else {
        prepend_error6(ctx, scratch, error)?
    }
    skb::redirect_back(ctx);
    Ok(())
}

/// Whether another ICMP error may leave (RFC 4443, section 2.4 (f)), by a token bucket.
#[inline(always)]
fn is_within_rate(scratch: &mut Scratch) -> bool {
    let now = clock::now();
    let next = scratch.next_error.max(now.saturating_sub(ERROR_INTERVAL * ERROR_BURST));
    let may = next <= now;
    if may {
        scratch.next_error = next + ERROR_INTERVAL;
    }
    may
}

/// Clears a checksum that is still to be computed, because the packet will be quoted: then all bytes that it covers, itself
/// included, add up to nothing, whatever it becomes. False if there is none.
#[inline(never)]
fn clear_offloaded_checksum(ctx: &TcContext, protocol: u8, start: usize) -> Result<bool, NoReply> {
    let at = start
        + match protocol {
            ip::protocol::TCP => tcp::CHECKSUM_AT,
            ip::protocol::UDP => udp::CHECKSUM_AT,
            _ => return Ok(false),
        };
    let offloaded = packet_checksum::is_offloaded(ctx, at)?;
    if offloaded {
        skb::store(ctx, at, &[0_u16])?;
    }
    Ok(offloaded)
}

/// The running sum of the first bytes behind the Ethernet header.
#[inline(never)]
fn sum(ctx: &TcContext, scratch: &mut Scratch, length: usize) -> Result<u32, NoReply> {
    // Before Linux 6.9, the verifier learns that a length is not zero from an addition, but not from a comparison.
    let last = core::hint::black_box(length.wrapping_sub(1));
    if last >= MAX_QUOTE_LEN {
        return Err(NoReply);
    }
    let length = last + 1;
    skb::load_into(ctx, ethernet::LEN, &mut scratch.quoted[..length])?;
    let quoted = scratch.quoted.as_mut_ptr();
    // SAFETY: the memory is at least that long.
    let sum = unsafe { bpf_csum_diff(core::ptr::null_mut(), 0, quoted.cast(), length as u32, 0) };
    // The helper adds up words as the CPU reads them. The bytes of the sum can be swapped afterwards (RFC 1071, section 2).
    Ok(u32::from(u16::from_be(checksum::fold(sum as u32))))
}

#[inline(never)]
fn prepend_error4(ctx: &TcContext, scratch: &mut Scratch, error: IcmpError) -> Result<(), NoReply> {
    let Some(frame) = scratch.frame.first_chunk_mut::<ERROR4_HEADERS_LEN>() else { return Err(NoReply) };
    scratch.addresses.write_error4(frame, error, &scratch.quote);
    make_room(ctx, ERROR4_HEADERS_LEN)?;
    Ok(skb::store(ctx, 0, frame)?)
}

#[inline(never)]
fn prepend_error6(ctx: &TcContext, scratch: &mut Scratch, error: IcmpError) -> Result<(), NoReply> {
    let Some(frame) = scratch.frame.first_chunk_mut::<ERROR6_HEADERS_LEN>() else { return Err(NoReply) };
    scratch.addresses.write_error6(frame, error, &scratch.quote);
    make_room(ctx, ERROR6_HEADERS_LEN)?;
    Ok(skb::store(ctx, 0, frame)?)
}

/// Makes room for headers of that length in front of the quoted packet. The Ethernet header is there already.
#[inline(always)]
fn make_room(ctx: &TcContext, headers: usize) -> Result<(), DropReason> {
    skb::adjust_room(ctx, (headers - ethernet::LEN) as i32, 0, DropReason::RewriteFailed)
}
