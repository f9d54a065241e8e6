//! Sends an endpoint's packet for a virtual address to a backend.

use aya_ebpf::programs::TcContext;

use crate::maps;
use crate::packet::skb::{Outcome, Verdict};
use crate::service::vip;

/// This stage, or the next one if the node has no virtual address.
#[inline(always)]
pub fn or_later() -> Verdict {
    if maps::has_vips() { Verdict::ToVip } else { Verdict::ToEgress }
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    match vip::send_request(ctx, packet, super::sender(ctx)?)? {
        Verdict::Pass => Ok(Verdict::ToEgress),
        decided => Ok(decided),
    }
}
