//! A policer. It keeps one time for each direction: when all bytes that it has admitted are paid for. So a merged packet of any size
//! passes at any rate, and the next one waits longer.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_abi::policies::Limit;
use overlay_abi::policies::map::GUARDS_SIZE;

use crate::clock::{self, MILLISECOND, SECOND};
use crate::shared::{self, field};

/// How far a container may be ahead. It is longer than TCP's shortest retransmission timeout, so a stream that has lost all its
/// packets is back before it has missed any of its bandwidth.
const BURST: u64 = 250 * MILLISECOND;

/// Below 2 Mbit/s, that is less than one merged packet, and a stream often loses its first retransmission too. The burst then grows
/// to the bits of such a packet, up to this time.
const LONGEST_BURST: u64 = 2 * BURST;
const MERGED_PACKET_BITS: u64 = 8 << 16;

#[map]
static LIMITS: HashMap<u32, Limit> = HashMap::pinned(GUARDS_SIZE, BPF_F_NO_PREALLOC);

/// The lowest bit of `way` is the packet's direction.
#[inline(never)]
pub fn admit(ctx: &TcContext, container: u32, way: u32) -> Result<(), DropReason> {
    let Some(limit) = shared::entry(&LIMITS, &container) else { return Ok(()) };
    let (rate, paid_until) =
        (field!(limit.rates).at(way as usize).get(), field!(limit.paid_until).at(way as usize));
    if rate == 0 {
        return Ok(());
    }
    let (now, paid) = (clock::now(), paid_until.get());
    if paid > now + BURST && paid > now + LONGEST_BURST.min(MERGED_PACKET_BITS * SECOND / rate) {
        return Err(DropReason::Bandwidth);
    }
    if paid < now {
        paid_until.compare_exchange(paid, now);
    }
    paid_until.add((u64::from(ctx.len()) * 8 * SECOND / rate).cast_signed());
    Ok(())
}
