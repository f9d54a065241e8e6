//! Sends a backend's reply to its client outside. Replies are most of what a backend sends to its gateway, so this stage comes first.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, LocalEndpoint};

use crate::packet::skb::{Outcome, Verdict};
use crate::service::backend;

/// The first stage that may concern a packet which this endpoint sends to its gateway.
#[inline(always)]
pub fn or_later(endpoint: &LocalEndpoint) -> Verdict {
    if endpoint.serves != 0 { Verdict::ToReply } else { super::vip::or_later() }
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    match backend::send_reply(ctx, packet, super::sender(ctx)?)? {
        Verdict::Pass if packet.has_ipv6_client => Err(DropReason::NotAnswer),
        Verdict::Pass => Ok(super::vip::or_later()),
        decided => Ok(decided),
    }
}
