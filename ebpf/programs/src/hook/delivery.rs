//! The last step of a packet that enters an endpoint, on whichever way it has come. Like [`super::report`], it runs beside the program
//! and takes nothing from its stack.

use aya_ebpf::programs::TcContext;

use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::{attempts, holds};
use crate::{cache, policy};

/// Takes the outcome of a program that sets [`PacketContext::receiver`], or asks the [`cache`].
#[inline(always)]
pub fn finish(ctx: &TcContext, outcome: Outcome) -> Outcome {
    // SAFETY: this is the start of a step of the program.
    let Some(packet) = (unsafe { context::get() }) else { return outcome };
    let outcome = enter(ctx, packet, outcome);
    packet.draft.is_open = false;
    outcome
}

#[inline(always)]
fn enter(ctx: &TcContext, packet: &mut PacketContext, outcome: Outcome) -> Outcome {
    if let Ok(Verdict::Redirect) = outcome
        && let receiver @ 1.. = core::mem::take(&mut packet.receiver)
    {
        policy::enters(ctx, receiver, receiver == skb::metadata(ctx).ifindex)?;
        cache::keep_for_endpoint(ctx, packet, receiver);
        if packet.headers.may_open_or_reset(ctx) {
            holds::check(ctx, &packet.headers, receiver)?;
            attempts::enters(ctx, &packet.headers, receiver);
        }
    }
    outcome
}
