//! Handles what is left for a floating address beside the published ports. That does not reach the host, which would forward it.

use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;

use crate::packet::skb::{Outcome, Verdict};
use crate::service::floating;

/// Puts this stage in front of the host, if the cluster has a floating address.
#[inline(always)]
pub fn takes_the_rest(verdict: Verdict) -> Verdict {
    if matches!(verdict, Verdict::Pass) && floating::exist() { Verdict::ToFloating } else { verdict }
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    floating::serve(ctx, unsafe { super::packet() }?).map_err(|_| DropReason::NotPublished)
}
