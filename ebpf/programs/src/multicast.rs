//! Broadcasts and multicasts. The sender's node copies a packet to its own receivers, and once to each peer that has any. A peer copies
//! it to its own, and never to a third node. So the underlay sees only unicast.
//!
//! This module decides what an endpoint may send, and a [stage](crate::stage::multicast) delivers it.

use aya_ebpf::programs::TcContext;
use overlay_abi::multicast::REPORT_TYPE;
use overlay_abi::{DropReason, LocalEndpoint, endpoint_flag, gateway_mac};
use overlay_packet::{ethernet, icmp, ip};

use crate::packet::skb::{self, Outcome, Verdict};
use crate::reply::gateway;
use crate::state::groups;

/// Decides on an endpoint's packet for a group. `refusal` is the reason to drop it in a network without multicast.
#[inline(never)]
pub fn admit(ctx: &TcContext, endpoint: &LocalEndpoint, header: &ip::Header, refusal: DropReason) -> Outcome {
    if endpoint.flags & endpoint_flag::OF_HOST != 0 || !groups::has_multicast(endpoint.vni) {
        return Err(refusal);
    }
    let at = ethernet::LEN + header.length();
    let [kind, _, port @ ..] =
        if header.is_later_fragment() { [0; 4] } else { skb::load(ctx, at).unwrap_or([0; 4]) };
    match (header.protocol(), kind) {
        _ if refusal == DropReason::MulticastListener => report(ctx, endpoint),
        (ip::protocol::IGMP, _)
        | (
            ip::protocol::ICMPV6,
            icmp::v6::LISTENER_QUERY..=icmp::v6::LISTENER_DONE | icmp::v6::LISTENER_REPORT_V2,
        ) => report(ctx, endpoint),
        // Overlay assigns the addresses, so no container must hand out others.
        (ip::protocol::UDP, _) if is_of_dhcp(u16::from_be_bytes(port)) => Err(refusal),
        _ => Ok(Verdict::ToMulticast),
    }
}

/// The ports of DHCP (RFC 2131) and DHCPv6 (RFC 8415).
#[inline(always)]
const fn is_of_dhcp(port: u16) -> bool {
    matches!(port, 67 | 68 | 546 | 547)
}

/// Tells the agent that the endpoint may have joined or left a group. The agent then asks the endpoint's kernel.
#[inline(always)]
fn report(ctx: &TcContext, endpoint: &LocalEndpoint) -> Outcome {
    skb::store(ctx, 0, &ethernet::Header::new(gateway_mac(endpoint.vni), endpoint.mac, REPORT_TYPE).bytes())?;
    gateway::deliver(ctx)
}
