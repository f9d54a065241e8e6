//! Delivers what the host sends to its endpoints: its own packets, and replies from the outside that it has forwarded.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, mark_for_tunnel};

use crate::maps;
use crate::packet::context;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::egress_ip;
use crate::tunnel::host;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    // What the data path sends to peers through this device is VXLAN already.
    let mark = skb::metadata(ctx).mark;
    if mark == node.mark || mark == mark_for_tunnel(node.mark) && node.sends_into_tunnel() {
        return Ok(Verdict::Pass);
    }
    // SAFETY: this is the start of a step of the program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    packet.read(ctx, 0)?;
    if egress_ip::is_for_client(packet)
        && let redirected @ Verdict::Redirect = egress_ip::return_to_client(ctx, node, packet)?
    {
        return Ok(redirected);
    }
    Ok(skb::redirect_to(host::readdress(ctx, packet)?))
}
