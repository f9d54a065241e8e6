//! The last step of a packet that enters an endpoint, on whichever way it has come. Its frame is final, and it is redirected already.

use aya_ebpf::programs::TcContext;

use crate::packet::context;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::nat64;
use crate::state::{attempts, holds};
use crate::{cache, policy};

/// Whether the packet has been redirected to an endpoint.
#[inline(always)]
pub fn is_due() -> bool {
    // SAFETY: the former stage has returned.
    unsafe { context::get() }.is_some_and(|packet| packet.receiver != 0)
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    let receiver = packet.receiver;
    policy::enters(ctx, receiver, receiver == skb::metadata(ctx).ifindex)?;
    if packet.has_ipv6_client {
        nat64::enter(ctx, packet)?;
    }
    cache::keep_for_endpoint(ctx, packet, receiver);
    if packet.headers.may_open_or_reset(ctx) {
        holds::check(ctx, &packet.headers, receiver)?;
        attempts::enters(ctx, &packet.headers, receiver);
    }
    Ok(Verdict::Redirect)
}
