//! Lets a packet of the agent arrive on the underlay device, as a client's does. So `overlayctl trace` can show what becomes of a
//! client that it cannot send from, and a node can take over a client that sends nothing.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::programs::TcContext;

use crate::maps;

/// Returns whether the device has taken the packet.
#[inline(always)]
pub fn run(ctx: &TcContext) -> bool {
    maps::node().is_some_and(|node| ctx.clone_redirect(node.underlay_ifindex, BPF_F_INGRESS.into()).is_ok())
}
