//! Turns a backend's IPv4 reply into one for its IPv6 client. Then the stage of replies sees it again.

use aya_ebpf::programs::TcContext;

use crate::packet::skb::Outcome;
use crate::service::nat64;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    nat64::leave(ctx, packet, super::sender(ctx)?)
}
