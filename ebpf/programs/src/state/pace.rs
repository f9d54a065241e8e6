//! Limits how much work one sender causes. Each has one time: when all that it has been allowed is paid for.

use super::notes::PAID_UNTIL;
use crate::clock;

/// 2^64 divided by the golden ratio.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether a sender may do something that takes the time `cost`. It saves at most `burst` while it is silent. Two senders whose hashes
/// share an element also share their limit.
#[inline(always)]
pub fn admit(sender: u64, cost: u64, burst: u64) -> bool {
    let Some(paid_until) = PAID_UNTIL.by_hash::<u64>((sender.wrapping_mul(SPREAD) >> 32) as u32) else {
        return false;
    };
    // Two CPUs may count one packet instead of two.
    let (now, paid) = (clock::now(), paid_until.get());
    let start = paid.max(now.saturating_sub(burst));
    if start <= now {
        // The first one is free.
        paid_until.set(start + if paid == 0 { 1 } else { cost });
    }
    start <= now
}
