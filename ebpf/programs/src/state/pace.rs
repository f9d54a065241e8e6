//! Limits how much work one sender causes. Each has one time: when all that it has been allowed is paid for.
//!
//! The times are a count-min sketch. A sender has two elements, which it may share with others, and the earlier one counts. So it never
//! gets more than its limit, and gets less only while busy senders share both.

use super::notes::PAID_UNTIL;
use crate::clock;

/// Whether a sender may do something that takes the time `cost`. It saves at most `burst` while it is silent.
#[inline(always)]
pub fn admit(sender: u64, cost: u64, burst: u64) -> bool {
    let (Some(one), Some(other)) =
        (PAID_UNTIL.by_key::<u64>(sender), PAID_UNTIL.by_key::<u64>(sender.swap_bytes() ^ !sender))
    else {
        return false;
    };
    // Two CPUs may count one packet instead of two.
    let (now, paid) = (clock::now(), one.get().min(other.get()));
    let start = paid.max(now.saturating_sub(burst));
    if start <= now {
        // The first one is free.
        let end = start + if paid == 0 { 1 } else { cost };
        one.set(one.get().max(end));
        other.set(other.get().max(end));
    }
    start <= now
}
