//! Results of global functions. The kernel verifies such a function once, and not again for each call and each state of the caller.
//! But it lets them return nothing but numbers.

use overlay_abi::DropReason;

use super::skb::{Outcome, Verdict};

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
    outcome.map_or_else(|reason| reason as u32, |verdict| verdict as u32)
}

/// The outcome that [`outcome_to_number`] got.
#[inline(always)]
pub fn outcome_from_number(number: u32) -> Outcome {
    // SAFETY: `outcome_to_number` made the number from a verdict, or from a reason, which is lower.
    unsafe {
        if number >= Verdict::Pass as u32 {
            Ok(core::mem::transmute::<u32, Verdict>(number))
        } else {
            Err(core::mem::transmute::<u32, DropReason>(number))
        }
    }
}
