//! The BPF programs of the data path.
//!
//! A packet begins at a *hook*. That asks the cache, checks the packet, and forwards it between two endpoints. All else is left to *stages*,
//! which the hooks share. Each is a program of its own, whose verdict names the next one.
//!
//! ```text
//!                                    nat64
//!                                     | ^
//!                                     v |
//! from an endpoint   tc_endpoint --> reply --> vip --> egress --+
//! from a peer        tc_underlay --> backend, return -----------+--> delivery --> end
//! from a client      tc_underlay --> ingress --> floating ------+
//! for a group        either -------> multicast -----------------+
//! ```
//!
//! | folder | contains |
//! |---|---|
//! | `hook` | the programs that are attached, one file for each |
//! | `stage` | the stages, one file for each |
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
//! A function returns a `DropReason` for a packet that must be dropped. Only `stage::end` counts drops and knows the kernel's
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
mod stage;
mod state;
mod tunnel;

use aya_ebpf::macros::{classifier, raw_tracepoint, xdp};
use aya_ebpf::programs::{RawTracePointContext, TcContext, XdpContext};
use overlay_abi::events::origin;

use packet::skb::Verdict;
use stage::{end, proceed, proceed_for_endpoint, report};
use state::follow_up;

/// The kernel reserves some of its helpers for programs whose license is compatible with the GPL.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 4] = *b"GPL\0";

/// Declares tc programs. aya's macro wraps the function in another one, which would cost a frame unless it is inlined.
macro_rules! programs {
    ($(fn $name:ident($ctx:ident) $body:block)*) => {$(
        #[classifier]
        #[inline(always)]
        pub fn $name($ctx: TcContext) -> i32 $body
    )*};
}

// The hooks that lead to stages.
programs! {
    fn tc_endpoint(ctx) {
        match cache::send(&ctx) {
            Ok(Verdict::Pass) => report::before(&ctx, origin::ENDPOINT),
            served => return end::verdict(stage::count_for_endpoint(&ctx, served)),
        }
        proceed_for_endpoint(&ctx, hook::tc_endpoint::run(&ctx))
    }

    fn tc_underlay(ctx) {
        match cache::receive(&ctx) {
            Ok(Verdict::Pass) => report::before(&ctx, origin::DEVICE),
            served => return end::verdict(served),
        }
        proceed(&ctx, hook::tc_underlay::run(&ctx).map(stage::floating::takes_the_rest))
    }

    fn tc_overlay(ctx) {
        report::before(&ctx, origin::TUNNEL);
        proceed(&ctx, hook::tc_overlay::run(&ctx))
    }

    fn tc_ethernet(ctx) {
        if !tunnel::translate::is_translated(&ctx) {
            return end::unchanged(&ctx, origin::VPN, hook::tc_ethernet::run(&ctx));
        }
        if !hook::tc_ethernet::add_header(&ctx) {
            return end::unchanged(&ctx, origin::VPN, Err(overlay_abi::DropReason::DecapFailed));
        }
        report::before(&ctx, origin::DEVICE);
        proceed(&ctx, hook::tc_ethernet::run_translated(&ctx))
    }

    fn tc_client(ctx) {
        if packet::skb::metadata(&ctx).ifindex == packet::skb::LOOPBACK && service::firewall::is_asked(&ctx) {
            return end::unchanged(&ctx, origin::DEVICE, service::firewall::take_back(&ctx));
        }
        report::before(&ctx, origin::DEVICE);
        proceed(&ctx, hook::tc_client::run(&ctx).map(stage::floating::takes_the_rest))
    }

    fn tc_host(ctx) {
        report::before(&ctx, origin::HOST);
        proceed(&ctx, hook::tc_host::run(&ctx))
    }
}

// The stages.
programs! {
    fn stage_reply(ctx) { proceed_for_endpoint(&ctx, stage::reply::run(&ctx)) }
    fn stage_nat64(ctx) { proceed_for_endpoint(&ctx, stage::nat64::run(&ctx)) }
    fn stage_vip(ctx) { proceed_for_endpoint(&ctx, stage::vip::run(&ctx)) }
    fn stage_egress(ctx) { proceed_for_endpoint(&ctx, stage::egress::run(&ctx)) }
    fn stage_ingress(ctx) { proceed(&ctx, stage::ingress::run(&ctx)) }
    fn stage_backend(ctx) { proceed(&ctx, stage::backend::run(&ctx)) }
    fn stage_return(ctx) { proceed(&ctx, stage::returned::run(&ctx)) }
    fn stage_floating(ctx) { end::finish(&ctx, stage::floating::run(&ctx)) }
    fn stage_multicast(ctx) { end::finish(&ctx, stage::multicast::run(&ctx)) }
    fn stage_delivery(ctx) { end::finish(&ctx, stage::delivery::run(&ctx)) }
    fn stage_end(ctx) { end::run(&ctx) }
}

// The hooks that decide alone.
programs! {
    fn tc_guard(ctx) { end::unchanged(&ctx, origin::HOST, hook::tc_guard::run(&ctx)) }
    fn tc_vpn_guard(ctx) { end::unchanged(&ctx, origin::VPN, hook::tc_vpn_guard::run(&ctx)) }
    fn tc_gateway(ctx) { end::unchanged(&ctx, origin::HOST, hook::tc_gateway::run(&ctx)) }
    fn tc_bridge_out(ctx) { end::unchanged(&ctx, origin::HOST, follow_up::after(hook::tc_bridge::run_out(&ctx))) }
    fn tc_bridge_in(ctx) { end::unchanged(&ctx, origin::HOST, follow_up::after(hook::tc_bridge::run_in(&ctx))) }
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
#[inline(always)]
pub fn xdp_underlay(ctx: XdpContext) -> u32 {
    end::finish_xdp(&ctx, hook::xdp_underlay::run(&ctx))
}

#[xdp(frags)]
pub fn xdp_stage_end(_ctx: XdpContext) -> u32 {
    end::run_xdp()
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

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
