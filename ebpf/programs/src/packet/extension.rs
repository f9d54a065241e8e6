//! IPv6 extension headers (RFC 8200, section 4).

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
pub use overlay_packet::ip::FRAGMENT_LEN;
use overlay_packet::{ethernet, ip};

use super::skb;

/// The largest number of extension headers that are followed. RFC 8200, section 4.1 lists five that a sender can set in an
/// order that makes sense.
const MAX_HEADERS: usize = 6;

/// The bits of the fragment header's second 16-bit word that count the bytes of payload in the earlier fragments.
pub const FRAGMENT_OFFSET: u16 = 0xfff8;

/// The header behind the extension headers.
pub struct UpperLayer {
    /// Its protocol number.
    pub protocol: u8,
    /// Its offset from the start of the frame.
    pub at: usize,
}

/// Finds the header behind an IP header and its extensions. `None` for a later fragment, and for an IPv6 packet that ends before
/// that header.
#[inline(always)]
pub fn upper_layer(ctx: &TcContext, header: &ip::Header) -> Result<Option<UpperLayer>, DropReason> {
    upper_layer_at::<{ ethernet::LEN }>(ctx, header)
}

/// Finds the header behind the IP header at the offset `START` and its extensions, as [`upper_layer`] does.
#[inline(always)]
pub fn upper_layer_at<const START: usize>(
    ctx: &TcContext,
    header: &ip::Header,
) -> Result<Option<UpperLayer>, DropReason> {
    if header.is_later_fragment() {
        return Ok(None);
    }
    if header.is_v4() || !is_extension(header.protocol()) {
        return Ok(Some(UpperLayer { protocol: header.protocol(), at: START + header.length() }));
    }
    follow::<START>(ctx, header)
}

/// Follows the extension headers of an IPv6 packet. `None` for a later fragment, and for a packet that ends before the upper
/// layer's header; an error if there are too many extension headers.
#[inline(never)]
pub fn follow<const START: usize>(
    ctx: &TcContext,
    header: &ip::Header,
) -> Result<Option<UpperLayer>, DropReason> {
    let mut protocol = header.protocol();
    let mut at = START + ip::V6_LEN;
    for _ in 0..MAX_HEADERS {
        if !is_extension(protocol) {
            return Ok(Some(UpperLayer { protocol, at }));
        }
        let Ok([next, length, high, low]) = skb::load(ctx, at) else { return Ok(None) };
        if protocol == ip::protocol::FRAGMENT {
            if u16::from_be_bytes([high, low]) & FRAGMENT_OFFSET != 0 {
                return Ok(None);
            }
            at += FRAGMENT_LEN;
        } else {
            at += (usize::from(length) + 1) * 8;
        }
        protocol = next;
    }
    if is_extension(protocol) { Err(DropReason::Unreadable) } else { Ok(Some(UpperLayer { protocol, at })) }
}

/// The header behind the frame's IP header and IPv6's options. Unlike a routing header, these change nothing for NAT.
#[inline(always)]
pub fn behind_options(ctx: &TcContext, header: &ip::Header) -> UpperLayer {
    UpperLayer { protocol: header.protocol(), at: ethernet::LEN + header.length() }
        .behind_options(ctx, header.is_v4())
}

impl UpperLayer {
    /// This header, or the next one that has no options.
    #[inline(always)]
    pub fn behind_options(self, ctx: &TcContext, v4: bool) -> Self {
        if v4 || !is_options(self.protocol) {
            return self;
        }
        let found = skip_options(ctx.skb.skb, self.protocol, self.at as u32);
        Self { protocol: found as u8, at: (found >> u8::BITS) as usize }
    }
}

/// Returns the next protocol, and above it its offset. A [global](super::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn skip_options(skb: *mut __sk_buff, mut protocol: u8, mut at: u32) -> u32 {
    for _ in 0..MAX_HEADERS {
        match skb::load(&TcContext::new(skb), at as usize) {
            Ok([next, length]) if is_options(protocol) => {
                (protocol, at) = (next, at + (u32::from(length) + 1) * 8)
            }
            _ => break,
        }
    }
    at << u8::BITS | u32::from(protocol)
}

#[inline(always)]
pub const fn is_options(protocol: u8) -> bool {
    matches!(protocol, ip::protocol::HOP_BY_HOP | ip::protocol::DESTINATION_OPTIONS)
}

#[inline(always)]
pub const fn is_extension(protocol: u8) -> bool {
    matches!(
        protocol,
        ip::protocol::HOP_BY_HOP
            | ip::protocol::ROUTING
            | ip::protocol::FRAGMENT
            | ip::protocol::DESTINATION_OPTIONS
    )
}
