//! Handles clients of published ports that don't come through the underlay: processes of the host itself, and clients behind its
//! other network cards, bridges and VPNs.

use aya_ebpf::programs::TcContext;
use overlay_abi::OWN_REPLY_PRIORITY;
use overlay_abi::services::node_flag;

use crate::packet::context;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::{maps, stage};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let Some(node) = maps::node() else { return Ok(Verdict::Pass) };
    let is_shut =
        node.flags & node_flag::NO_LOOPBACK_CLIENTS != 0 && skb::metadata(ctx).ifindex == skb::LOOPBACK;
    if is_shut || skb::is_in_vlan(ctx) || skb::metadata(ctx).priority == OWN_REPLY_PRIORITY {
        return Ok(Verdict::Pass);
    }
    // SAFETY: this is the start of a step of the program.
    let Some(packet) = (unsafe { context::get() }) else { return Ok(Verdict::Pass) };
    if packet.read(ctx, 0).is_err() {
        return Ok(Verdict::Pass);
    }
    Ok(stage::ingress::or_pass(node))
}
