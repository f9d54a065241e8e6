//! Exchanges packets between endpoints and the host's own network stack, which routes, filters and masquerades them as it does
//! for containers on a local bridge. So endpoints reach what the host reaches, and the host itself.
//!
//! The host sees each endpoint under a *node-local* address, because the subnets of networks may overlap.

use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::Way;
use overlay_abi::{Address, DropReason, HOST_MAC, KEEPS_PORT, LocalEndpoint, gateway_mac, node_local};
use overlay_packet::ip;

use crate::maps;
use crate::packet::address;
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::transport::Transport;
use crate::state::attempts;

/// The addresses where clouds hand out the host's credentials.
const METADATA4: Address = Address::v4([169, 254, 169, 254]);
const METADATA6: Address = Address([0xfd, 0, 0x0e, 0xc2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x02, 0x54]);
/// The port of DNS. On some clouds, the address of the metadata is also that of the resolver.
const DNS: u16 = 53;

/// Hands an endpoint's packet to the host. `keeps_port` says whether the host's NAT is to keep a source port that is published.
#[inline(always)]
pub fn send(
    ctx: &TcContext,
    packet: &mut PacketContext,
    endpoint: &LocalEndpoint,
    keeps_port: impl FnOnce(&mut PacketContext) -> bool,
) -> Outcome {
    admit(ctx, packet, endpoint)?;
    address::replace(ctx, packet)?;
    packet.headers.ethernet.source = gateway_mac(endpoint.vni);
    if keeps_port(packet) {
        packet.headers.ethernet.source[0] = KEEPS_PORT;
    }
    hand_over(ctx, packet, skb::FROM_ENDPOINT)
}

/// Lets an endpoint's packet go out, and fills in the change of its source to the node-local address.
#[inline(always)]
pub fn admit(
    ctx: &TcContext,
    packet: &mut PacketContext,
    endpoint: &LocalEndpoint,
) -> Result<(), DropReason> {
    address::find_upper_layer(ctx, packet)?;
    check(ctx, packet, endpoint)?;
    attempts::leaves(ctx, &packet.headers, Some(Way::Outside), 0);
    Ok(())
}

/// Lets the host's network stack receive the packet from the VXLAN device.
#[inline(always)]
pub fn hand_over(ctx: &TcContext, packet: &mut PacketContext, origin: u32) -> Outcome {
    packet.headers.ethernet.destination = HOST_MAC;
    packet.headers.write(ctx)?;
    skb::set_origin(ctx, origin);
    skb::redirect_to_ingress(maps::node().map_or(0, |node| node.vxlan_ifindex));
    Ok(Verdict::Redirect)
}

/// Whether the cloud's metadata service has this address.
#[inline(always)]
pub fn is_metadata(address: &Address) -> bool {
    *address == METADATA4 || *address == METADATA6
}

/// Checks that the endpoint may send the packet to the host or to the outside, and fills in the change of its source.
#[inline(never)]
fn check(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint) -> Result<(), DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    let network = maps::network(endpoint.vni).ok_or(DropReason::UnknownNetwork)?;
    if network.internal != 0 {
        return Err(DropReason::Internal);
    }
    let header = &packet.headers.ip;
    let own = if header.is_v4() { &endpoint.ip4 } else { &endpoint.ip6 };
    if node.vxlan_ifindex == 0 || header.source() != *own || header.destination().is_never_forwarded() {
        return Err(DropReason::NoEgress);
    }
    let (to, port) = (header.destination(), destination_port(ctx, &packet.transport));
    if port == node.data_port && (to == node.vtep || maps::vtep(to).is_some()) {
        return Err(DropReason::ForeignSender);
    }
    if is_metadata(&to) && network.metadata == 0 && port != DNS {
        return Err(DropReason::Metadata);
    }
    let node_local = node_local::address(skb::metadata(ctx).ifindex, header.is_v4());
    packet.change = Change { end: End::Source, address: node_local.ok_or(DropReason::NoEgress)?, port: 0 };
    Ok(())
}

/// The destination port of TCP and UDP; 0 for other protocols.
#[inline(always)]
fn destination_port(ctx: &TcContext, transport: &Transport) -> u16 {
    if transport.at == 0 || !matches!(transport.protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return 0;
    }
    skb::load::<2>(ctx, transport.at + 2).map_or(0, u16::from_be_bytes)
}

/// Changes a packet from the host so that the endpoint gets it, and returns the index of the endpoint's host device.
#[inline(always)]
pub fn readdress(ctx: &TcContext, packet: &mut PacketContext) -> Result<u32, DropReason> {
    address::find_upper_layer(ctx, packet)?;
    let ifindex = find_endpoint(packet)?;
    address::replace(ctx, packet)?;
    packet.headers.write(ctx)?;
    packet.receiver = ifindex;
    // The cache cannot repeat this step.
    packet.draft.is_open = false;
    Ok(ifindex)
}

/// Fills in the change of the destination and the MAC addresses.
#[inline(never)]
fn find_endpoint(packet: &mut PacketContext) -> Result<u32, DropReason> {
    let header = &packet.headers.ip;
    let ifindex = node_local::ifindex(&header.destination()).ok_or(DropReason::UnknownDestination)?;
    let endpoint = maps::endpoint(ifindex).ok_or(DropReason::UnknownDestination)?;
    let own = if header.is_v4() { endpoint.ip4 } else { endpoint.ip6 };
    if own.is_none() {
        return Err(DropReason::UnknownDestination);
    }
    packet.change = Change { end: End::Destination, address: own, port: 0 };
    let ethernet = &mut packet.headers.ethernet;
    (ethernet.destination, ethernet.source) = (endpoint.mac, gateway_mac(endpoint.vni));
    Ok(ifindex)
}
