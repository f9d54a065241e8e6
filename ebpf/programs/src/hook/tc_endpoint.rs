//! Handles everything that an endpoint sends. The program checks that the endpoint sends from its own addresses, replies to ARP
//! and Neighbour Discovery, and sends the packet to another endpoint. What is for a group or for the gateway goes on to a stage.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::Way;
use overlay_abi::{Address, Destination, DropReason, LocalEndpoint, endpoint_flag, gateway_mac};
use overlay_packet::{ethernet, icmp, ip};

use crate::packet::context::{self, PacketContext};
use crate::packet::headers::Headers;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{extension, global, mss};
use crate::reply::{gateway, neighbour};
use crate::service::{collision, vip};
use crate::state::{attempts, groups};
use crate::tunnel::encap;
use crate::{cache, maps, multicast, policy, stage};

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let ifindex = skb::metadata(ctx).ifindex;
    let endpoint = maps::endpoint(ifindex).ok_or(DropReason::UnknownSource)?;
    // SAFETY: this is the start of a step of the program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    packet.set_arrival();
    packet.headers.read(ctx, 0)?;
    if packet.headers.ethernet.source != endpoint.mac {
        return Err(DropReason::SpoofedMac);
    }
    // The kernel removes a VLAN tag before this hook and keeps it in the metadata.
    if skb::metadata(ctx).vlan_present != 0 {
        return Err(DropReason::Vlan);
    }
    if packet.headers.ethernet.ethertype() != ethernet::ARP {
        packet.headers.check(ctx, 0)?;
    }
    if !is_usual(&packet.headers, endpoint) {
        match global::outcome_from_number(inspect_packet(ctx.skb.skb, packet))? {
            Verdict::Pass => {}
            Verdict::ToMulticast => {
                (packet.vni, packet.peer) = (endpoint.vni, Address::NONE);
                return policy::leaves(ctx).map(|()| Verdict::ToMulticast);
            }
            decided => return Ok(decided),
        }
    }
    let is_for_gateway = packet.headers.ethernet.destination == gateway_mac(endpoint.vni);
    attempts::leaves(ctx, &packet.headers, (!is_for_gateway).then_some(Way::Inside), 0);
    if is_for_gateway {
        return Ok(stage::reply::or_later(endpoint));
    }
    let destination = match maps::destination(endpoint.vni, packet.headers.ethernet.destination) {
        Some(destination) => destination,
        None => readdress(ctx, packet, endpoint.vni).ok_or(DropReason::UnknownDestination)?,
    };
    policy::leaves(ctx)?;
    match destination.ifindex {
        0 => {
            let mtu = maps::vtep(destination.vtep).ok_or(DropReason::UnknownVtep)?.mtu;
            let Some(passage) = encap::passage(ctx, packet.ip(), mtu) else {
                return gateway::reply_too_big(ctx, endpoint, packet.ip(), mtu);
            };
            collision::translate_direct(ctx, packet, endpoint.vni)?;
            mss::clamp(ctx, packet.ip(), mtu)?;
            cache::keep_for_peer(ctx, packet, endpoint.vni, &destination.vtep, mtu);
            encap::send(ctx, packet, endpoint.vni, &destination.vtep, passage)?;
            Ok(Verdict::Redirect)
        }
        // The kernel has already checked the size against the MTU of the host device, which is the network's.
        local => {
            let has_other_port = collision::translate_direct(ctx, packet, endpoint.vni)?;
            if vip::reverse(ctx, packet, endpoint.vni)? || has_other_port {
                packet.headers.write(ctx)?;
            }
            packet.receiver = local;
            Ok(skb::redirect_to_endpoint(ctx, local))
        }
    }
}

/// Whether a packet is unicast from the endpoint's own address, and surely no Neighbour Discovery.
#[inline(always)]
fn is_usual(Headers { ethernet, ip: header, .. }: &Headers, endpoint: &LocalEndpoint) -> bool {
    ethernet.ethertype() != ethernet::ARP
        && (header.is_v4() || matches!(header.protocol(), ip::protocol::TCP | ip::protocol::UDP))
        && check_not_group(ethernet, header).is_ok()
        && has_own_source(endpoint, header)
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn inspect_packet(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: the caller lends its context.
    let packet = unsafe { context::of_caller(packet) }.ok_or(DropReason::NoNode);
    global::outcome_to_number(packet.and_then(|packet| inspect(&TcContext::new(skb), &packet.headers)))
}

/// Decides on a packet that is not [usual](is_usual). One with [`Verdict::Pass`] goes on as if it were.
#[inline(always)]
fn inspect(ctx: &TcContext, Headers { ethernet, ip: header, .. }: &Headers) -> Outcome {
    let endpoint = maps::endpoint(skb::metadata(ctx).ifindex).ok_or(DropReason::UnknownSource)?;
    if ethernet.ethertype() == ethernet::ARP {
        return neighbour::reply_to_arp(ctx, endpoint);
    }
    if !header.is_v4() {
        if header.protocol() == ip::protocol::ICMPV6 {
            match skb::load::<1>(ctx, ethernet::LEN + ip::V6_LEN)?[0] {
                icmp::v6::NEIGHBOUR_SOLICITATION => {
                    return neighbour::reply_to_solicitation(ctx, endpoint, ethernet, header);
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
            match check_behind_extensions(ctx, header) {
                Err(reason @ DropReason::MulticastListener) => {
                    return multicast::admit(ctx, endpoint, header, reason);
                }
                checked => checked?,
            }
        }
    }
    let verdict = match check_not_group(ethernet, header) {
        Ok(()) => Verdict::Pass,
        Err(refusal) => multicast::admit(ctx, endpoint, header, refusal)?,
    };
    if !matches!(verdict, Verdict::Redirect) && !has_own_source(endpoint, header) {
        check_other_source(endpoint, header, ethernet.destination == gateway_mac(endpoint.vni))?;
    }
    Ok(verdict)
}

/// Corrects the destination MAC address of a packet whose IP address has moved to another endpoint. The sender's neighbour table
/// has the old MAC address until its entry expires after half a minute (`base_reachable_time_ms`).
#[inline(never)]
fn readdress(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Option<&'static Destination> {
    let mac = maps::neighbour(vni, packet.ip().destination())?;
    let destination = maps::destination(vni, *mac)?;
    packet.headers.ethernet.destination = *mac;
    skb::store(ctx, 0, mac).ok().map(|()| destination)
}

/// Neighbour Discovery behind extension headers would reach the other endpoint's kernel unchecked (RFC 7113). Multicast listener
/// reports always have one (RFC 3810, section 5), and reach no endpoint either.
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

/// Returns the reason for which a network without multicast drops a broadcast or a multicast.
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
fn has_own_source(endpoint: &LocalEndpoint, header: &ip::Header) -> bool {
    let own = if header.is_v4() { &endpoint.ip4 } else { &endpoint.ip6 };
    header.source() == *own && !own.is_none()
}

/// The further addresses of a network with multicast hold only inside of its subnets.
#[inline(never)]
fn check_other_source(
    endpoint: &LocalEndpoint,
    header: &ip::Header,
    is_for_gateway: bool,
) -> Result<(), DropReason> {
    let claimed = header.source();
    if !claimed.is_link_local6() && endpoint.flags & endpoint_flag::FORWARDS != 0
        || !is_for_gateway && groups::may_use(endpoint.vni, &claimed, &endpoint.mac)
    {
        Ok(())
    } else if claimed.is_link_local6() {
        Err(DropReason::LinkLocalSource)
    } else {
        Err(DropReason::SpoofedAddress)
    }
}
