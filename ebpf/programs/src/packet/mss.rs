//! MSS clamping: lowers TCP's maximum segment size in a SYN, so that the segments that it invites fit the path. Otherwise the
//! sender would learn the path's MTU from an ICMP error, and many firewalls drop those.

use core::ffi::c_void;
use core::ops::RangeInclusive;

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::bpf_loop;
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip};

use super::{checksum, extension, global, skb};

/// The number of TCP options that are looked at. Network stacks put the MSS option first.
const MAX_OPTIONS: u32 = 8;

/// Lowers the MSS in a SYN to what fits `mtu`. Any other packet stays as it is. The frame starts with its Ethernet header.
#[inline(always)]
pub fn clamp(ctx: &TcContext, header: &ip::Header, mtu: u16) -> Result<(), DropReason> {
    let upper = extension::behind_options(ctx, header);
    if upper.protocol != ip::protocol::TCP || header.is_fragment() {
        return Ok(());
    }
    global::from_number(clamp_mss(ctx.skb.skb, (upper.at - ethernet::LEN) as u32, mtu, u16::MAX))
}

/// Lowers the MSS in a TCP segment with SYN to just below `sizes`, if it is one of them.
#[inline(always)]
pub fn avoid(ctx: &TcContext, header: &ip::Header, sizes: RangeInclusive<u16>) -> Result<(), DropReason> {
    let mtu = sizes.start() - 1 + (header.length() + tcp::LEN) as u16;
    global::from_number(clamp_mss(ctx.skb.skb, header.length() as u32, mtu, *sizes.end()))
}

/// An MSS above `up_to` stays. See [`global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn clamp_mss(skb: *mut __sk_buff, ip_length: u32, mtu: u16, up_to: u16) -> u32 {
    global::to_number(clamp_segment(&TcContext::new(skb), ip_length as usize, mtu, up_to))
}

#[inline(always)]
fn clamp_segment(ctx: &TcContext, ip_length: usize, mtu: u16, up_to: u16) -> Result<(), DropReason> {
    let start = ethernet::LEN + ip_length;
    let Ok([offset, flags]) = skb::load(ctx, start + tcp::FLAGS_AT - 1) else { return Ok(()) };
    if flags & tcp::SYN == 0 {
        return Ok(());
    }
    let Some(at) = find(ctx, start + tcp::LEN, start + usize::from(offset >> 4) * 4) else { return Ok(()) };
    let most = mtu.saturating_sub((ip_length + tcp::LEN) as u16);
    let old = u16::from_be_bytes(skb::load(ctx, at)?);
    if old <= most || old > up_to {
        return Ok(());
    }
    // A checksum adds up 16-bit words. At an odd offset, the value is spread over two of them.
    let word = |number: u16| if (at - start) % 2 == 0 { number.to_be() } else { number.to_be().swap_bytes() };
    checksum::replace(ctx, start + tcp::CHECKSUM_AT, u64::from(word(old)), u64::from(word(most)), 2)?;
    skb::store(ctx, at, &[most.to_be()])
}

/// The state of the search for the MSS option.
struct Search<'a> {
    ctx: &'a TcContext,
    /// The offset of the next option.
    at: usize,
    /// The end of the TCP header.
    end: usize,
    /// The offset of the option's value, once it is found; else 0.
    found: usize,
}

/// Finds the value of the MSS option between the end of the fixed header and the end of the options.
#[inline(always)]
fn find(ctx: &TcContext, at: usize, end: usize) -> Option<usize> {
    let mut search = Search { ctx, at, end, found: 0 };
    // SAFETY: `check_option` gets a pointer to `search`, which outlives the loop.
    unsafe { bpf_loop(MAX_OPTIONS, check_option as *mut c_void, (&raw mut search).cast(), 0) };
    (search.found != 0).then_some(search.found)
}

/// Checks one option. Returns 1 to end the search.
unsafe extern "C" fn check_option(_: u32, search: *mut Search<'_>) -> i64 {
    // SAFETY: `find` passes a valid pointer that nobody else uses.
    let search = unsafe { &mut *search };
    if search.at + tcp::OPTION_MSS_LEN > search.end {
        return 1;
    }
    let Ok([kind, length]) = skb::load(search.ctx, search.at) else { return 1 };
    match kind {
        tcp::OPTION_END => return 1,
        tcp::OPTION_NOP => search.at += 1,
        tcp::OPTION_MSS if usize::from(length) == tcp::OPTION_MSS_LEN => {
            search.found = search.at + 2;
            return 1;
        }
        _ if length < 2 => return 1,
        _ => search.at += usize::from(length),
    }
    0
}
