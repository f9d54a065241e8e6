//! Results of global functions. The kernel verifies such a function once, and not again for each call and each state of the caller.
//! But it lets them return nothing but numbers.

use overlay_abi::DropReason;

use super::skb::{Outcome, Verdict};

/// The numbers of the verdicts. No drop reason is so high.
const PASS: u32 = 1 << 8;
const REDIRECT: u32 = 2 << 8;
const CONSUMED: u32 = 3 << 8;
const COPY: u32 = 4 << 8;

/// 0, or the number of the drop reason.
#[inline(always)]
pub fn to_number(result: Result<(), DropReason>) -> u32 {
    result.map_or_else(|reason| reason as u32, |()| 0)
}

/// The result that [`to_number`] got.
#[inline(always)]
pub fn from_number(number: u32) -> Result<(), DropReason> {
    if number == 0 {
        return Ok(());
    }
    // SAFETY: `to_number` made the number from a reason.
    Err(unsafe { core::mem::transmute::<u32, DropReason>(number) })
}

/// The number of the verdict, or of the drop reason.
#[inline(always)]
pub fn outcome_to_number(outcome: Outcome) -> u32 {
    match outcome {
        Ok(Verdict::Pass) => PASS,
        Ok(Verdict::Redirect) => REDIRECT,
        Ok(Verdict::Consumed) => CONSUMED,
        Ok(Verdict::Copy) => COPY,
        Err(reason) => reason as u32,
    }
}

/// The outcome that [`outcome_to_number`] got.
#[inline(always)]
pub fn outcome_from_number(number: u32) -> Outcome {
    match number {
        PASS => Ok(Verdict::Pass),
        REDIRECT => Ok(Verdict::Redirect),
        CONSUMED => Ok(Verdict::Consumed),
        COPY => Ok(Verdict::Copy),
        // SAFETY: `outcome_to_number` made the number from a reason.
        reason => Err(unsafe { core::mem::transmute::<u32, DropReason>(reason) }),
    }
}
