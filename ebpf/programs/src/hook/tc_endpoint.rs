//! Handles everything that an endpoint sends. The program checks that the endpoint sends from its own addresses, replies to ARP
//! and Neighbour Discovery, and delivers the packet: to another endpoint, to a service, or to the outside. It floods nothing, and
//! no packet reaches the host's own network stack but those for its published ports.

use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::Way;
use overlay_abi::{Destination, DropReason, LocalEndpoint, endpoint_flag, gateway_mac};
use overlay_packet::{ethernet, icmp, ip};

use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{extension, mss};
use crate::reply::{gateway, neighbour};
use crate::service::{backend, exit, vip};
use crate::state::attempts;
use crate::tunnel::{encap, host};
use crate::{maps, policy};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let ifindex = skb::metadata(ctx).ifindex;
    let endpoint = maps::endpoint(ifindex).ok_or(DropReason::UnknownSource)?;
    let packet = context::get().ok_or(DropReason::NoNode)?;
    packet.set_arrival();
    packet.headers.read(ctx, 0)?;
    if packet.headers.ethernet.source != endpoint.mac {
        return Err(DropReason::SpoofedMac);
    }
    // The kernel removes a VLAN tag before this hook and keeps it in the metadata.
    if skb::metadata(ctx).vlan_present != 0 {
        return Err(DropReason::Vlan);
    }
    if packet.headers.ethernet.ethertype() == ethernet::ARP {
        return neighbour::reply_to_arp(ctx, endpoint);
    }
    packet.headers.check(ctx, 0)?;
    let header = packet.ip();
    if !header.is_v4() {
        if header.protocol() == ip::protocol::ICMPV6 {
            match skb::load::<1>(ctx, ethernet::LEN + ip::V6_LEN)?[0] {
                icmp::v6::NEIGHBOUR_SOLICITATION => {
                    return neighbour::reply_to_solicitation(ctx, endpoint, &packet.headers.ethernet, header);
                }
                icmp::v6::NEIGHBOUR_ADVERTISEMENT => {
                    return neighbour::check_advertisement(ctx, endpoint, header);
                }
                icmp::v6::ROUTER_SOLICITATION => return Err(DropReason::RouterSolicitation),
                icmp::v6::ROUTER_ADVERTISEMENT => return Err(DropReason::RouterAdvertisement),
                icmp::v6::REDIRECT => return Err(DropReason::MalformedNeighbour),
                _ => {}
            }
        } else if extension::is_extension(header.protocol()) {
            check_behind_extensions(ctx, header)?;
        }
    }
    check_not_group(&packet.headers.ethernet, header)?;
    check_source(endpoint, header)?;
    let is_for_gateway = packet.headers.ethernet.destination == gateway_mac(endpoint.vni);
    attempts::leaves(ctx, &packet.headers, (!is_for_gateway).then_some(Way::Inside), 0);
    if is_for_gateway {
        return send_to_gateway(ctx, packet, endpoint);
    }
    let destination = match maps::destination(endpoint.vni, packet.headers.ethernet.destination) {
        Some(destination) => destination,
        None => readdress(ctx, packet, endpoint.vni)?,
    };
    policy::leaves(ctx)?;
    match destination.ifindex {
        0 => {
            let mtu = maps::vtep(destination.vtep).ok_or(DropReason::UnknownVtep)?.mtu;
            let Some(passage) = encap::passage(ctx, packet.ip(), mtu) else {
                return gateway::reply_too_big(ctx, endpoint, packet.ip(), mtu);
            };
            mss::clamp(ctx, packet.ip(), mtu)?;
            encap::send(ctx, packet, endpoint.vni, &destination.vtep, passage)?;
            Ok(Verdict::Redirect)
        }
        // The kernel has already checked the size against the MTU of the host device, which is the network's.
        local => {
            if vip::reverse(ctx, packet, endpoint.vni)? {
                packet.headers.write(ctx)?;
            }
            packet.receiver = local;
            Ok(skb::redirect_to_endpoint(ctx, local))
        }
    }
}

/// Handles a packet that the endpoint sends to its gateway, because its destination is outside of the subnet.
#[inline(always)]
fn send_to_gateway(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint) -> Outcome {
    // Replies come first, since they are most of what a backend sends there.
    if endpoint.serves != 0
        && let redirected @ Verdict::Redirect = backend::send_reply(ctx, packet, endpoint)?
    {
        return Ok(redirected);
    }
    if let redirected @ Verdict::Redirect = vip::send_request(ctx, packet, endpoint)? {
        return Ok(redirected);
    }
    if gateway::is_destination(endpoint.vni, packet.ip()) {
        if gateway::is_served(ctx, packet.ip()) {
            return gateway::deliver(ctx);
        }
        return gateway::reply_to_ping(ctx, &packet.headers.ethernet, packet.ip(), DropReason::NoEgress);
    }
    policy::leaves(ctx)?;
    match exit::of(ctx, packet) {
        0 => host::send(ctx, packet, endpoint),
        number => exit::send(ctx, packet, endpoint, number),
    }
}

/// Corrects the destination MAC address of a packet whose IP address has moved to another endpoint. The sender's neighbour table
/// has the old MAC address until its entry expires after half a minute (`base_reachable_time_ms`).
#[inline(never)]
fn readdress(
    ctx: &TcContext,
    packet: &mut PacketContext,
    vni: u32,
) -> Result<&'static Destination, DropReason> {
    let mac = maps::neighbour(vni, packet.ip().destination()).ok_or(DropReason::UnknownDestination)?;
    let destination = maps::destination(vni, *mac).ok_or(DropReason::UnknownDestination)?;
    packet.headers.ethernet.destination = *mac;
    skb::store(ctx, 0, mac)?;
    Ok(destination)
}

/// Neighbour Discovery behind extension headers would reach the other endpoint's kernel unchecked (RFC 7113). Multicast listener
/// reports always have one (RFC 3810, section 5), and are dropped, too.
#[inline(never)]
fn check_behind_extensions(ctx: &TcContext, header: &ip::Header) -> Result<(), DropReason> {
    match extension::follow::<{ ethernet::LEN }>(ctx, header)? {
        Some(upper) if upper.protocol == ip::protocol::ICMPV6 => match skb::load::<1>(ctx, upper.at)?[0] {
            icmp::v6::ROUTER_SOLICITATION..=icmp::v6::REDIRECT => Err(DropReason::MalformedNeighbour),
            icmp::v6::LISTENER_QUERY..=icmp::v6::LISTENER_DONE | icmp::v6::LISTENER_REPORT_V2 => {
                Err(DropReason::MulticastListener)
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

/// The overlay carries neither broadcasts nor multicasts.
#[inline(always)]
fn check_not_group(ethernet: &ethernet::Header, header: &ip::Header) -> Result<(), DropReason> {
    if ethernet.destination == [0xff; 6] {
        return Err(DropReason::Broadcast);
    }
    if ethernet::is_multicast_or_broadcast(&ethernet.destination)
        || header.destination().is_multicast_or_broadcast()
    {
        return Err(DropReason::Multicast);
    }
    Ok(())
}

#[inline(always)]
fn check_source(endpoint: &LocalEndpoint, header: &ip::Header) -> Result<(), DropReason> {
    let (claimed, own) = (header.source(), if header.is_v4() { &endpoint.ip4 } else { &endpoint.ip6 });
    if claimed == *own && !own.is_none() {
        Ok(())
    } else if claimed.is_link_local6() {
        Err(DropReason::LinkLocalSource)
    } else if endpoint.flags & endpoint_flag::FORWARDS != 0 {
        Ok(())
    } else {
        Err(DropReason::SpoofedAddress)
    }
}
