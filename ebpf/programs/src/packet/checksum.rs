//! Checksums in a packet, changed through the kernel's helpers. These know of checksum offload: a checksum that a device will
//! compute stays offloaded.

use aya_ebpf::helpers::{bpf_l3_csum_replace, bpf_l4_csum_replace};
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;

use super::skb;

/// The offset of the checksum in an IPv4 header.
const V4_CHECKSUM: usize = 10;

/// Updates the checksum of the IPv4 header at `start` for a number of `size` bytes that has changed, given as the CPU reads it
/// from the packet.
#[inline(always)]
pub fn replace_header4(
    ctx: &TcContext,
    start: usize,
    old: u64,
    new: u64,
    size: u64,
) -> Result<(), DropReason> {
    // SAFETY: the context is valid, and the rest are plain numbers.
    checked(unsafe { bpf_l3_csum_replace(ctx.skb.skb, (start + V4_CHECKSUM) as u32, old, new, size) })
}

/// The same for the checksum of TCP, UDP or ICMP at `at`. `flags` are the helper's: the size, or 0 if `new` is a difference of
/// sums, and `BPF_F_…`.
#[inline(always)]
pub fn replace(ctx: &TcContext, at: usize, old: u64, new: u64, flags: u64) -> Result<(), DropReason> {
    // SAFETY: the context is valid, and the rest are plain numbers.
    checked(unsafe { bpf_l4_csum_replace(ctx.skb.skb, at as u32, old, new, flags) })
}

#[inline(always)]
fn checked(result: i64) -> Result<(), DropReason> {
    if result == 0 { Ok(()) } else { Err(DropReason::RewriteFailed) }
}

/// Whether the TCP or UDP checksum at `at` is still to be computed, by the kernel or by a device. Until then the field holds
/// the sum of the pseudo-header.
///
/// No field of the packet tells a program. But the kernel does not update such a checksum for a change of the data that it
/// covers, and this function tries that.
#[inline(never)]
pub fn is_offloaded(ctx: &TcContext, at: usize) -> Result<bool, DropReason> {
    let old: [u8; 2] = skb::load(ctx, at)?;
    skb::store(ctx, at, &[0_u16])?;
    replace(ctx, at, 0, 1, 0)?;
    let unchanged = skb::load::<2>(ctx, at)? == [0, 0];
    skb::store(ctx, at, &old)?;
    Ok(unchanged)
}
