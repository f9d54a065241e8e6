//! The BPF programs of the data path.
//!
//! | folder | contains |
//! |---|---|
//! | `hook` | the programs, one file for each |
//! | `service` | published ports, virtual addresses |
//! | `multicast` | broadcasts and multicasts |
//! | `cache` | what was decided on earlier packets of a connection |
//! | `policy` | policies, limits on bandwidth |
//! | `tunnel` | VXLAN, and the way to the host's own network stack |
//! | `reply` | ICMP errors, resets, ARP and Neighbour Discovery |
//! | `state` | flows, NAT, next hops |
//! | `packet` | reading and changing packets |
//!
//! A folder imports only from those below it, and from `maps`, `scratch`, `shared`, `clock` and `atomic`; `make check` verifies that.
//!
//! A function that is not inlined takes at most five numbers and returns one. LLVM 23 passes more on the stack, and returns a pair such as
//! `Result<&T, DropReason>` in two registers. The verifier refuses both. An enum with a field, or a small struct behind a reference, may
//! count as two.
//!
//! A function returns a `DropReason` for a packet that must be dropped. Only this file counts drops and knows the kernel's
//! verdicts.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod atomic;
#[cfg(feature = "bench")]
mod bench;
mod cache;
mod clock;
mod hook;
mod maps;
mod multicast;
mod packet;
mod policy;
mod reply;
mod scratch;
mod service;
mod shared;
mod state;
mod tunnel;

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::macros::{classifier, raw_tracepoint, xdp};
use aya_ebpf::programs::{RawTracePointContext, TcContext, XdpContext};
use overlay_abi::events::origin;

use hook::{delivery, report};
use multicast::copies;
use packet::skb::{Outcome, Verdict};
use service::floating;
use state::follow_up;

/// The kernel reserves some of its helpers for programs whose license is compatible with the GPL.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 4] = *b"GPL\0";

// The macro wraps the function in another one, which would cost a frame.
#[classifier]
#[inline(always)]
pub fn tc_endpoint(ctx: TcContext) -> i32 {
    let count = |reason: &_| state::attempts::count_drop(packet::skb::metadata(&ctx).ifindex, *reason);
    match cache::send(&ctx) {
        Ok(Verdict::Pass) => report::before(&ctx, origin::ENDPOINT),
        served => return verdict(served.inspect_err(count)),
    }
    let outcome = copies::of_endpoint(&ctx, hook::tc_endpoint::run(&ctx));
    conclude(&ctx, delivery::finish(&ctx, outcome.inspect_err(count)))
}

#[classifier]
pub fn tc_underlay(ctx: TcContext) -> i32 {
    match cache::receive(&ctx) {
        Ok(Verdict::Pass) => report::before(&ctx, origin::DEVICE),
        served => return verdict(served),
    }
    let outcome = floating::finish(&ctx, delivery::finish(&ctx, hook::tc_underlay::run(&ctx)));
    conclude(&ctx, copies::of_peer(&ctx, outcome))
}

#[classifier]
pub fn tc_overlay(ctx: TcContext) -> i32 {
    report::before(&ctx, origin::TUNNEL);
    conclude(&ctx, copies::of_peer(&ctx, delivery::finish(&ctx, hook::tc_overlay::run(&ctx))))
}

#[classifier]
pub fn tc_guard(ctx: TcContext) -> i32 {
    conclude_unchanged(&ctx, origin::HOST, hook::tc_guard::run(&ctx))
}

#[classifier]
pub fn tc_vpn_guard(ctx: TcContext) -> i32 {
    conclude_unchanged(&ctx, origin::VPN, hook::tc_vpn_guard::run(&ctx))
}

#[classifier]
pub fn tc_host(ctx: TcContext) -> i32 {
    report::before(&ctx, origin::HOST);
    conclude(&ctx, delivery::finish(&ctx, hook::tc_host::run(&ctx)))
}

#[classifier]
pub fn tc_client(ctx: TcContext) -> i32 {
    report::before(&ctx, origin::DEVICE);
    conclude(&ctx, floating::finish(&ctx, delivery::finish(&ctx, hook::tc_client::run(&ctx))))
}

#[classifier]
pub fn tc_ethernet(ctx: TcContext) -> i32 {
    if !tunnel::translate::is_translated(&ctx) {
        return conclude_unchanged(&ctx, origin::VPN, hook::tc_ethernet::run(&ctx));
    }
    if !hook::tc_ethernet::add_header(&ctx) {
        return conclude_unchanged(&ctx, origin::VPN, Err(overlay_abi::DropReason::DecapFailed));
    }
    report::before(&ctx, origin::DEVICE);
    conclude(&ctx, delivery::finish(&ctx, hook::tc_ethernet::run_translated(&ctx)))
}

#[classifier]
pub fn tc_gateway(ctx: TcContext) -> i32 {
    conclude_unchanged(&ctx, origin::HOST, hook::tc_gateway::run(&ctx))
}

#[classifier]
pub fn tc_bridge_out(ctx: TcContext) -> i32 {
    conclude_unchanged(&ctx, origin::HOST, follow_up::after(hook::tc_bridge::run_out(&ctx)))
}

#[classifier]
pub fn tc_bridge_in(ctx: TcContext) -> i32 {
    conclude_unchanged(&ctx, origin::HOST, follow_up::after(hook::tc_bridge::run_in(&ctx)))
}

#[classifier]
pub fn adopt_flow(ctx: TcContext) -> i32 {
    follow_up::after_agent(hook::adopt_flow::run(&ctx)).into()
}

#[classifier]
pub fn carry_flow(ctx: TcContext) -> i32 {
    follow_up::after_agent(hook::carry_flow::run(&ctx)).into()
}

#[classifier]
pub fn send_probe(ctx: TcContext) -> i32 {
    hook::send_probe::run(&ctx).into()
}

#[xdp(frags)]
pub fn xdp_entry(ctx: XdpContext) -> u32 {
    hook::xdp_entry::run(&ctx)
}

#[xdp(frags)]
pub fn xdp_underlay(ctx: XdpContext) -> u32 {
    hook::xdp_underlay::run(&ctx)
}

#[raw_tracepoint]
pub fn xdp_packet_lost(_event: RawTracePointContext) -> i32 {
    state::xdp_sent::one_was_lost();
    0
}

#[raw_tracepoint]
pub fn xdp_batch_sent(event: RawTracePointContext) -> i32 {
    state::xdp_sent::batch_was_sent(&event);
    0
}

/// Returns the kernel's verdict, and reports the packet if the agent asks for that.
#[inline(always)]
fn conclude(ctx: &TcContext, outcome: Outcome) -> i32 {
    report::after(ctx, follow_up::after(verdict(outcome)))
}

/// Returns the kernel's verdict for a program that reports only drops. It has not changed such a packet, so the packet can be
/// read afterwards.
#[inline(always)]
fn conclude_unchanged(ctx: &TcContext, origin: u8, outcome: Outcome) -> i32 {
    if outcome.is_ok() {
        return verdict(outcome);
    }
    report::before(ctx, origin);
    report::after(ctx, verdict(outcome))
}

/// Turns an outcome into the kernel's verdict, and counts a drop.
#[inline(always)]
fn verdict(outcome: Outcome) -> i32 {
    match outcome {
        // At a tcx hook, "unspecified" means that the next program runs.
        Ok(Verdict::Pass) => TC_ACT_UNSPEC,
        Ok(Verdict::Redirect) => TC_ACT_REDIRECT as i32,
        Ok(Verdict::Consumed | Verdict::Copy) => TC_ACT_SHOT as i32,
        Err(reason) => {
            state::events::count_drop(reason);
            TC_ACT_SHOT as i32
        }
    }
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
