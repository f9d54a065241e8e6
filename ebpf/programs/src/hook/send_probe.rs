//! Lets a packet of the agent arrive on a device, as a client's does. So `overlayctl trace` can show what becomes of a client that it
//! cannot send from, and a node can take over a client that sends nothing.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::programs::TcContext;

use crate::maps;
use crate::packet::skb;

/// Returns whether the device has taken the packet. It is the underlay device, unless the packet's metadata name another one.
#[inline(always)]
pub fn run(ctx: &TcContext) -> bool {
    let named = Some(skb::metadata(ctx).ingress_ifindex).filter(|device| *device != 0);
    let device = named.or_else(|| Some(maps::node()?.underlay_ifindex));
    device.is_some_and(|device| ctx.clone_redirect(device, BPF_F_INGRESS.into()).is_ok())
}
