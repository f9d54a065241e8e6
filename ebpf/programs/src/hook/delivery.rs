//! The last step of a packet that enters an endpoint, on whichever way it has come. Like [`super::report`], it runs beside the program
//! and takes nothing from its stack.

use aya_ebpf::programs::TcContext;

use crate::packet::context;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::policy;
use crate::state::{attempts, holds};

/// Takes the outcome of a program that sets [`context::PacketContext::receiver`].
#[inline(always)]
pub fn finish(ctx: &TcContext, outcome: Outcome) -> Outcome {
    if let Ok(Verdict::Redirect) = outcome
        && let Some(packet) = context::get()
        && let receiver @ 1.. = core::mem::take(&mut packet.receiver)
    {
        policy::enters(ctx, receiver, receiver == skb::metadata(ctx).ifindex)?;
        if packet.headers.may_open_or_reset(ctx) {
            holds::check(ctx, &packet.headers, receiver)?;
            attempts::enters(ctx, &packet.headers, receiver);
        }
    }
    outcome
}
