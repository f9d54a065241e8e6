//! Handles what an endpoint sends to the gateway itself, to the host, or to the outside.

use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;

use crate::packet::skb::Outcome;
use crate::policy;
use crate::reply::gateway;
use crate::service::{egress_ip, outbound};
use crate::tunnel::host;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let (packet, endpoint) = (unsafe { super::packet() }?, super::sender(ctx)?);
    if gateway::is_destination(endpoint.vni, packet.ip()) {
        if gateway::is_served(ctx, packet.ip()) {
            return gateway::deliver(ctx);
        }
        return gateway::reply_to_ping(ctx, &packet.headers.ethernet, packet.ip(), DropReason::NoEgress);
    }
    policy::leaves(ctx)?;
    match egress_ip::of(ctx, packet) {
        0 => host::send(ctx, packet, endpoint, |packet| {
            endpoint.serves != 0 && outbound::leaves_from_own_port(ctx, packet)
        }),
        number => egress_ip::send(ctx, packet, endpoint, number),
    }
}
