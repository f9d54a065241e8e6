//! Limits how much work one sender causes. Each has one time: when all that it has been allowed is paid for.

use aya_ebpf::macros::map;
use aya_ebpf::maps::LruHashMap;

use crate::clock;

/// How many senders are remembered. One that loses its slot has been silent for long, and would have its whole burst anyway.
const SENDERS: u32 = 4096;

#[map]
static PAID_UNTIL: LruHashMap<u64, u64> = LruHashMap::with_max_entries(SENDERS, 0);

/// Whether a sender may do something that takes the time `cost`. It saves at most `burst` while it is silent.
#[inline(always)]
pub fn admit(sender: u64, cost: u64, burst: u64) -> bool {
    let now = clock::now();
    let earliest = now.saturating_sub(burst);
    let Some(paid_until) = PAID_UNTIL.get_ptr_mut(sender) else {
        let _ = PAID_UNTIL.insert(sender, earliest, 0);
        return true;
    };
    // SAFETY: a number of this size is read and written at once. Two CPUs may count one packet instead of two.
    let start = unsafe { paid_until.read_volatile() }.max(earliest);
    if start <= now {
        // SAFETY: as above.
        unsafe { paid_until.write_volatile(start + cost) };
    }
    start <= now
}
