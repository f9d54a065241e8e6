//! What a network's gateway does: it replies to pings, also for virtual addresses, and to packets that do not fit. The agent
//! serves the rest, such as DNS, behind the gateway device.

use aya_ebpf::programs::TcContext;
use overlay_abi::{DropReason, LocalEndpoint, gateway_mac, gateway_port};
use overlay_packet::reply::ReplyAddresses;
use overlay_packet::{checksum, ethernet, icmp, ip};

use super::reject;
use crate::clock::SECOND;
use crate::maps;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::pace;

/// The packets per second that the agent gets from one endpoint on average.
const RATE: u64 = 20_000;
/// The packets that it gets in a burst: queries for both addresses of 1,000 names. The gateway device holds several such bursts.
const BURST: u64 = 2048;

/// Whether the packet is for the network's gateway itself.
#[inline(never)]
pub fn is_destination(vni: u32, header: &ip::Header) -> bool {
    let Some(network) = maps::network(vni) else { return false };
    let gateway = if header.is_v4() { network.gateway4 } else { network.gateway6 };
    header.destination() == gateway
}

/// Whether the agent serves this packet to the gateway. A port unreachable answers its check of a UDP port.
#[inline(never)]
pub fn is_served(ctx: &TcContext, header: &ip::Header) -> bool {
    if header.is_fragment() {
        return false;
    }
    let Ok([kind, code, high, low]) = skb::load::<4>(ctx, ethernet::LEN + header.length()) else {
        return false;
    };
    match header.protocol() {
        ip::protocol::TCP | ip::protocol::UDP => matches!(
            u16::from_be_bytes([high, low]),
            gateway_port::DNS | gateway_port::DOCKER_DNS | gateway_port::FIRST_CLIENT..
        ),
        ip::protocol::ICMP => kind == icmp::v4::UNREACHABLE && code == icmp::v4::PORT_UNREACHABLE,
        ip::protocol::ICMPV6 => kind == icmp::v6::UNREACHABLE && code == icmp::v6::PORT_UNREACHABLE,
        _ => false,
    }
}

/// Hands the packet to the agent, unless the endpoint sends too many: the others have a right to be served, too.
#[inline(never)]
pub fn deliver(ctx: &TcContext) -> Outcome {
    if !pace::admit(skb::metadata(ctx).ifindex.into(), SECOND / RATE, BURST * SECOND / RATE) {
        return Err(DropReason::GatewayBusy);
    }
    match maps::node() {
        Some(node) if node.gateway_ifindex != 0 => Ok(skb::redirect_to(node.gateway_ifindex)),
        _ => Err(DropReason::NoNode),
    }
}

/// Replies to a ping. Any other packet is dropped for the reason `otherwise`.
#[inline(never)]
pub fn reply_to_ping(
    ctx: &TcContext,
    ethernet: &ethernet::Header,
    header: &ip::Header,
    otherwise: DropReason,
) -> Outcome {
    let v4 = header.is_v4();
    let (protocol, request, reply) = if v4 {
        (ip::protocol::ICMP, icmp::v4::ECHO_REQUEST, icmp::v4::ECHO_REPLY)
    } else {
        (ip::protocol::ICMPV6, icmp::v6::ECHO_REQUEST, icmp::v6::ECHO_REPLY)
    };
    if header.protocol() != protocol || header.is_fragment() {
        return Err(otherwise);
    }
    let at = ethernet::LEN + header.length();
    let [kind, code, high, low] = skb::load(ctx, at)?;
    if kind != request || code != 0 {
        return Err(otherwise);
    }
    let sum = checksum::update(
        u16::from_be_bytes([high, low]),
        u16::from_be_bytes([kind, 0]),
        u16::from_be_bytes([reply, 0]),
    );
    let [high, low] = sum.to_be_bytes();
    skb::store(ctx, at, &[reply, 0, high, low])?;
    swap_ends(ctx, ethernet, v4)?;
    Ok(skb::redirect_back(ctx))
}

/// Swaps source and destination, of the MAC and of the IP addresses.
#[inline(never)]
pub fn swap_ends(ctx: &TcContext, ethernet: &ethernet::Header, v4: bool) -> Result<(), DropReason> {
    let swapped = ethernet::Header::new(ethernet.source, ethernet.destination, ethernet.ethertype());
    skb::store(ctx, 0, &swapped.bytes())?;
    skb::swap_addresses(ctx, ethernet::LEN, v4)
}

/// Tells an endpoint that a packet does not fit, and which size does.
#[inline(never)]
pub fn reply_too_big(ctx: &TcContext, endpoint: &LocalEndpoint, header: &ip::Header, mtu: u16) -> Outcome {
    let network = maps::network(endpoint.vni).ok_or(DropReason::UnknownNetwork)?;
    let from = if header.is_v4() { network.gateway4 } else { network.gateway6 };
    if from.is_none() {
        return Err(DropReason::TooBig);
    }
    let addresses = ReplyAddresses {
        from_mac: gateway_mac(endpoint.vni),
        from,
        to_mac: endpoint.mac,
        to: header.source(),
    };
    reject::too_big(ctx, &addresses, header, mtu)?;
    Ok(Verdict::Redirect)
}
