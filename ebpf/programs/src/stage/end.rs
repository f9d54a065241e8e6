//! The end of every packet's way. Most packets need only their verdict, so the stage runs only if tasks are left, or events are wanted.

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC, xdp_action};
use aya_ebpf::programs::{TcContext, XdpContext};
use overlay_abi::stage::Stage;

use super::jump::{jump, jump_to_end};
use super::report;
use crate::packet::context;
use crate::packet::skb::{Outcome, Verdict};
use crate::state::flow_table::tasks;
use crate::state::{events, follow_up};

/// Returns the kernel's verdict, by way of [`run`] if that has work. Only a program's own function may call this.
#[inline(always)]
pub fn finish(ctx: &TcContext, outcome: Outcome) -> i32 {
    let decided = verdict(outcome);
    // SAFETY: the stage has returned.
    let Some(packet) = (unsafe { context::get() }) else { return decided };
    (packet.verdict, packet.receiver, packet.draft.is_open) = (decided, 0, false);
    packet.has_ipv6_client = false;
    if !tasks::are_left() && events::wanted() == 0 {
        return decided;
    }
    let missing = jump::<{ Stage::End as u32 }>(ctx);
    tasks::clear();
    verdict(Err(missing))
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> i32 {
    // SAFETY: this is the start of a stage.
    let decided = unsafe { context::get() }.map_or(TC_ACT_SHOT, |packet| packet.verdict);
    report::after(ctx, follow_up::after(decided))
}

/// As [`finish`], for an action of XDP, which has reported its packet already.
#[inline(always)]
pub fn finish_xdp(ctx: &XdpContext, action: xdp_action::Type) -> xdp_action::Type {
    if !tasks::are_left() {
        return action;
    }
    // SAFETY: XDP keeps nothing else in the context.
    let Some(packet) = (unsafe { context::get() }) else { return action };
    packet.verdict = action.cast_signed();
    events::count_drop(jump_to_end(ctx));
    tasks::clear();
    xdp_action::XDP_DROP
}

#[inline(always)]
pub fn run_xdp() -> xdp_action::Type {
    // SAFETY: this is the start of a stage.
    follow_up::after(
        unsafe { context::get() }.map_or(xdp_action::XDP_DROP, |packet| packet.verdict.cast_unsigned()),
    )
}

/// Returns the kernel's verdict for a hook that reports only drops. It has not changed such a packet, so the packet can be
/// read afterwards.
#[inline(always)]
pub fn unchanged(ctx: &TcContext, origin: u8, outcome: Outcome) -> i32 {
    if outcome.is_ok() {
        return verdict(outcome);
    }
    report::before(ctx, origin);
    report::after(ctx, verdict(outcome))
}

/// Turns a last outcome into the kernel's verdict, and counts a drop.
#[inline(always)]
pub fn verdict(outcome: Outcome) -> i32 {
    match outcome {
        // At a tcx hook, "unspecified" means that the next program runs.
        Ok(Verdict::Pass) => TC_ACT_UNSPEC,
        Ok(Verdict::Redirect) => TC_ACT_REDIRECT,
        Ok(_) => TC_ACT_SHOT,
        Err(reason) => {
            events::count_drop(reason);
            TC_ACT_SHOT
        }
    }
}
