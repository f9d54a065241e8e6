//! Holds a container to its policies and limits on a bridge, such as Docker's own.

use aya_ebpf::programs::TcContext;

use crate::packet::skb::{self, Outcome, Verdict};
use crate::policy;

#[inline(always)]
pub fn run_out(ctx: &TcContext) -> Outcome {
    policy::leaves(ctx).map(|()| Verdict::Pass)
}

#[inline(always)]
pub fn run_in(ctx: &TcContext) -> Outcome {
    policy::enters(ctx, skb::metadata(ctx).ifindex, false).map(|()| Verdict::Pass)
}
