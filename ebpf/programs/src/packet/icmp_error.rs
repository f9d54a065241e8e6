//! ICMP errors about the packets of a flow (RFC 792, RFC 4443).
//!
//! An error quotes the start of the packet that it is about. It belongs to the same flow, in the other direction: from the
//! quoted packet's destination to its source. So it is forwarded like a packet in that direction, and NAT that would change
//! one end of such a packet changes the other end of the quoted one.
//!
//! Any router on the path may send an error. The error's own source address is therefore changed only if it is the flow's end.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::bpf_csum_diff;
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_packet::{ethernet, icmp, ip, transport};

use super::context::{Change, End, PacketContext};
use super::transport::{Part, Transport};
use super::{checksum, extension, global, skb};

/// Reads the IP header and the ports that an error quotes, and exchanges source and destination port. False if the packet is
/// no error, if it quotes too little, or if its receiver did not send the quoted packet.
#[inline(never)]
pub fn read(ctx: &TcContext, packet: &mut PacketContext) -> bool {
    let PacketContext { headers, quoted, transport: to, .. } = packet;
    let header = &headers.ip;
    if header.is_fragment() || !is_error(ctx, header) {
        return false;
    }
    let at = quote_at(header);
    if !skb::load_ip_header(ctx, at, header.is_v4(), quoted) {
        return false;
    }
    if quoted.is_later_fragment() || quoted.source() != header.destination() {
        return false;
    }
    to.protocol = quoted.protocol();
    to.at = at + quoted.length();
    to.skip_options(ctx, quoted.is_v4());
    // No router fragments an IPv6 fragment further, so its sender has to learn the path's MTU.
    if !quoted.is_v4() && to.protocol == ip::protocol::FRAGMENT {
        let Ok([protocol, _, high, low]) = skb::load(ctx, to.at) else { return false };
        if u16::from_be_bytes([high, low]) & extension::FRAGMENT_OFFSET != 0 {
            return false;
        }
        to.protocol = protocol;
        to.at += extension::FRAGMENT_LEN;
        to.skip_options(ctx, false);
    }
    if !matches!(to.protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return false;
    }
    let Ok(ports) = skb::load(ctx, to.at) else { return false };
    (to.destination_port, to.source_port) = transport::ports(&ports);
    to.part = Part::Quoted;
    true
}

#[inline(always)]
fn is_error(ctx: &TcContext, header: &ip::Header) -> bool {
    let protocol = if header.is_v4() { ip::protocol::ICMP } else { ip::protocol::ICMPV6 };
    if header.protocol() != protocol {
        return false;
    }
    match skb::load::<1>(ctx, ethernet::LEN + header.length()) {
        Ok([kind]) if header.is_v4() => icmp::v4::is_error(kind),
        Ok([kind]) => icmp::v6::is_error(kind),
        Err(_) => false,
    }
}

/// The offset of the quoted packet from the start of the frame.
#[inline(always)]
fn quote_at(header: &ip::Header) -> usize {
    ethernet::LEN + header.length() + icmp::LEN
}

/// Swaps the addresses of the quoted packet, for an endpoint that is its own backend.
#[inline(never)]
pub fn swap_quoted_addresses(ctx: &TcContext, header: &ip::Header) -> Result<(), DropReason> {
    skb::swap_addresses(ctx, quote_at(header), header.is_v4())
}

/// Changes the quoted packet, and the error's own address if that is the flow's end. The context holds the new headers
/// afterwards.
#[inline(always)]
pub fn rewrite(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    if rewrite_icmp_error(ctx.skb.skb, packet) && read(ctx, packet) {
        Ok(())
    } else {
        Err(DropReason::RewriteFailed)
    }
}

/// Makes the address in `packet.change` replace the flow's address in the error's own header and in the quoted one, whatever the
/// quoted packet carried. The context holds the new header afterwards. False if the packet is no such error.
#[inline(always)]
pub fn replace_address(ctx: &TcContext, packet: &mut PacketContext) -> Result<bool, DropReason> {
    match replace_address_in_error(ctx.skb.skb, packet) {
        NO_SUCH_ERROR => Ok(false),
        number => global::from_number(number).map(|()| true),
    }
}

/// A result of [`replace_address_in_error`] that is no drop reason.
const NO_SUCH_ERROR: u32 = 1 << 8;

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn replace_address_in_error(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: `replace_address` passes a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return NO_SUCH_ERROR };
    match replace_both_addresses(&TcContext::new(skb), packet) {
        Ok(false) => NO_SUCH_ERROR,
        result => global::to_number(result.map(drop)),
    }
}

#[inline(always)]
fn replace_both_addresses(ctx: &TcContext, packet: &mut PacketContext) -> Result<bool, DropReason> {
    let PacketContext { headers, quoted, change, .. } = packet;
    let (header, v4) = (&headers.ip, headers.ip.is_v4());
    if header.is_fragment()
        || !is_error(ctx, header)
        || !skb::load_ip_header(ctx, quote_at(header), v4, quoted)
    {
        return Ok(false);
    }
    // The quoted packet went in the other direction.
    let is_ours = match change.end {
        End::Source => quoted.destination() == header.source(),
        End::Destination => quoted.source() == header.destination(),
    };
    if !is_ours {
        return Ok(false);
    }
    change_address(ctx, header, change)?;
    if skb::load_ip_header(ctx, ethernet::LEN, v4, &mut headers.ip) {
        Ok(true)
    } else {
        Err(DropReason::RewriteFailed)
    }
}

/// A global function, so that the kernel verifies it once and not for each call.
#[unsafe(no_mangle)]
extern "C" fn rewrite_icmp_error(skb: *mut __sk_buff, packet: *mut PacketContext) -> bool {
    // SAFETY: `rewrite` passes a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return false };
    let ctx = TcContext::new(skb);
    let changed = change_quoted(&ctx, packet.ip(), &packet.transport, &packet.change).is_ok();
    let v4 = packet.ip().is_v4();
    changed && skb::load_ip_header(&ctx, ethernet::LEN, v4, &mut packet.headers.ip)
}

#[inline(always)]
fn change_quoted(
    ctx: &TcContext,
    header: &ip::Header,
    transport: &Transport,
    change: &Change,
) -> Result<(), DropReason> {
    let checksum = ethernet::LEN + header.length() + icmp::CHECKSUM_AT;
    // The quoted packet went in the other direction, so its ends are exchanged.
    let (old, port_at) = match change.end {
        End::Source => (transport.source_port, transport.at + 2),
        End::Destination => (transport.destination_port, transport.at),
    };
    if old != change.port {
        checksum::replace(ctx, checksum, u64::from(old.to_be()), u64::from(change.port.to_be()), 2)?;
        skb::store(ctx, port_at, &[change.port.to_be()])?;
    }
    change_address(ctx, header, change)
}

#[inline(always)]
fn change_address(ctx: &TcContext, header: &ip::Header, change: &Change) -> Result<(), DropReason> {
    if header.is_v4() {
        change_address4(ctx, quote_at(header), change)
    } else {
        change_address6(ctx, quote_at(header), ethernet::LEN + header.length() + icmp::CHECKSUM_AT, change)
    }
}

/// ICMP's checksum covers the quoted IPv4 header. Its sum stays the same, because the header's own checksum follows the change.
#[inline(never)]
fn change_address4(ctx: &TcContext, quote: usize, change: &Change) -> Result<(), DropReason> {
    let (outer_at, quoted_at) = match change.end {
        End::Source => (ethernet::LEN + 12, quote + 16),
        End::Destination => (ethernet::LEN + 16, quote + 12),
    };
    let old: [u8; 4] = skb::load(ctx, quoted_at)?;
    let (from, to) = (u64::from(u32::from_ne_bytes(old)), u64::from(change.address.words()[3]));
    checksum::replace_header4(ctx, quote, from, to, 4)?;
    skb::store(ctx, quoted_at, &change.address.v4_octets())?;
    if skb::load::<4>(ctx, outer_at)? != old {
        return Ok(());
    }
    checksum::replace_header4(ctx, ethernet::LEN, from, to, 4)?;
    skb::store(ctx, outer_at, &change.address.v4_octets())
}

/// ICMPv6's checksum covers the addresses of both headers. It is never offloaded.
#[inline(never)]
fn change_address6(
    ctx: &TcContext,
    quote: usize,
    checksum: usize,
    change: &Change,
) -> Result<(), DropReason> {
    let (outer_at, quoted_at) = match change.end {
        End::Source => (ethernet::LEN + 8, quote + 24),
        End::Destination => (ethernet::LEN + 24, quote + 8),
    };
    let mut old = words(ctx, quoted_at)?;
    // SAFETY: both are 16 bytes, a multiple of 4 as the helper asks. It only reads them.
    let difference = unsafe {
        let new = change.address.0.as_ptr().cast_mut().cast();
        bpf_csum_diff(old.as_mut_ptr(), 16, new, 16, 0)
    };
    checksum::replace(ctx, checksum, 0, difference as u64, 0)?;
    skb::store(ctx, quoted_at, &change.address.0)?;
    if !has_address6(ctx, outer_at, &old)? {
        return Ok(());
    }
    checksum::replace(ctx, checksum, 0, difference as u64, 0)?;
    skb::store(ctx, outer_at, &change.address.0)
}

/// Whether that address is at an offset.
#[inline(always)]
fn has_address6(ctx: &TcContext, offset: usize, address: &[u32; 4]) -> Result<bool, DropReason> {
    let ([a, b, c, d], [e, f, g, h]) = (*address, words(ctx, offset)?);
    Ok(a == e && b == f && c == g && d == h)
}

#[inline(always)]
fn words(ctx: &TcContext, offset: usize) -> Result<[u32; 4], DropReason> {
    ctx.load(offset).map_err(|_| DropReason::Truncated)
}
