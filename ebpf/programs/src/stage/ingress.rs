//! Serves the published ports, for clients outside and for the processes and endpoints of this host.

use aya_ebpf::programs::TcContext;
use overlay_abi::Node;
use overlay_abi::services::node_flag;

use crate::maps;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::{firewall, ingress};
use crate::state::fragment;

/// This stage, unless the node has no published port. The context has the packet's headers.
#[inline(always)]
pub const fn or_pass(node: &Node) -> Verdict {
    if node.flags & node_flag::MESH == 0 { Verdict::Pass } else { Verdict::ToIngress }
}

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    packet.set_arrival();
    let verdict =
        if fragment::read_transport(ctx, packet, 0) { ingress::receive(ctx, packet)? } else { Verdict::Pass };
    // The host routes what its endpoints send to a floating address.
    let is_from_endpoint = maps::node().is_some_and(|node| node.vxlan_ifindex == skb::metadata(ctx).ifindex);
    Ok(if is_from_endpoint || firewall::is_asked(ctx) {
        verdict
    } else {
        super::floating::takes_the_rest(verdict)
    })
}
