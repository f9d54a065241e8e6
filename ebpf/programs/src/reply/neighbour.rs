//! ARP and Neighbour Discovery. The program checks what the endpoint claims, and replies from the NEIGHBOURS map. Only packets
//! about a shared address reach other endpoints, because these decide among themselves who has it.

use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason, LocalEndpoint, Mac};
use overlay_packet::{arp, ethernet, ip, ndp};

use crate::maps;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::groups;

#[inline(never)]
pub fn reply_to_arp(ctx: &TcContext, endpoint: &LocalEndpoint) -> Outcome {
    let packet = arp::parse(&skb::load(ctx, 0)?).ok_or(DropReason::MalformedNeighbour)?;
    if packet.sender_mac != endpoint.mac {
        return Err(DropReason::SpoofedNeighbour);
    }
    // RFC 5227: the sender address of a probe is all zero.
    if packet.request && packet.sender == Address::v4([0; 4]) {
        return Err(DropReason::DuplicateProbe);
    }
    let is_own = !endpoint.ip4.is_none() && packet.sender == endpoint.ip4;
    if !is_own && !groups::is_shared_with(endpoint.vni, &packet.sender, &endpoint.mac) {
        return Err(DropReason::SpoofedNeighbour);
    }
    // Policies do not judge ARP, so it must carry nothing else.
    let pass_on = || skb::resize(ctx, arp::FRAME_LEN).map(|()| Verdict::ToMulticast);
    if !packet.request || packet.target == packet.sender {
        return if is_own { Err(DropReason::Announcement) } else { pass_on() };
    }
    let Some(mac) = maps::neighbour(endpoint.vni, packet.target) else {
        let is_shared = groups::is_shared(endpoint.vni, &packet.target);
        return if is_shared { pass_on() } else { Err(DropReason::UnknownNeighbour) };
    };
    let reply = arp::reply(&packet, *mac);
    skb::store(ctx, 0, &reply)?;
    Ok(skb::redirect_back(ctx))
}

#[inline(never)]
pub fn reply_to_solicitation(
    ctx: &TcContext,
    endpoint: &LocalEndpoint,
    ethernet: &ethernet::Header,
    header: &ip::Header,
) -> Outcome {
    let (sender, target) = (header.source(), target(ctx, header)?);
    if sender.is_none() {
        return Err(DropReason::DuplicateProbe);
    }
    check_claim(endpoint, &sender)?;
    check_mac_option(ctx, endpoint, ndp::option::SOURCE_MAC)?;
    let mut mac = [0; 6];
    if !find_mac(endpoint.vni, &target, &mut mac) {
        let is_shared = groups::is_shared(endpoint.vni, &target);
        return if is_shared { pass_on_from(endpoint, &sender) } else { Err(DropReason::UnknownNeighbour) };
    }
    let network = maps::network(endpoint.vni).ok_or(DropReason::UnknownNetwork)?;
    let is_router = target == network.gateway6;
    skb::resize(ctx, ndp::ADVERTISEMENT_LEN)?;
    let mut reply = [0; ndp::ADVERTISEMENT_LEN];
    ndp::write_advertisement(&mut reply, ethernet.source, &sender, &target, mac, is_router);
    skb::store(ctx, 0, &reply)?;
    Ok(skb::redirect_back(ctx))
}

/// Finds the owner of an IPv6 address. A link-local one tells it by itself.
#[inline(never)]
fn find_mac(vni: u32, address: &Address, mac: &mut Mac) -> bool {
    let derived = || {
        address
            .link_local_mac()
            .filter(|mac| maps::destination(vni, *mac).is_some() && groups::has_multicast(vni))
    };
    maps::neighbour(vni, *address).copied().or_else(derived).map(|found| *mac = found).is_some()
}

/// Other endpoints learn the source address of what they get, so not any link-local one will do.
#[inline(never)]
fn pass_on_from(endpoint: &LocalEndpoint, source: &Address) -> Outcome {
    let is_valid = *source == endpoint.ip6 || groups::may_use(endpoint.vni, source, &endpoint.mac);
    if is_valid { Ok(Verdict::ToMulticast) } else { Err(DropReason::SpoofedNeighbour) }
}

/// Nobody needs advertisements of other addresses than shared ones, since the map has the replies. So each is dropped, and the
/// reason tells a false one from a harmless one.
#[inline(never)]
pub fn check_advertisement(ctx: &TcContext, endpoint: &LocalEndpoint, header: &ip::Header) -> Outcome {
    let target = target(ctx, header)?;
    check_claim(endpoint, &header.source())?;
    check_claim(endpoint, &target)?;
    check_mac_option(ctx, endpoint, ndp::option::TARGET_MAC)?;
    if groups::is_shared(endpoint.vni, &target) {
        return pass_on_from(endpoint, &header.source());
    }
    Err(DropReason::Announcement)
}

/// The target address of a solicitation or advertisement. With a hop limit below 255, a router has forwarded it (RFC 4861,
/// section 7.1).
#[inline(always)]
fn target(ctx: &TcContext, header: &ip::Header) -> Result<Address, DropReason> {
    if header.hop_limit() != 255 || header.total_length() < ndp::SOLICITATION_LEN - ethernet::LEN {
        return Err(DropReason::MalformedNeighbour);
    }
    skb::load(ctx, ndp::TARGET_AT).map(Address)
}

/// An endpoint may claim its own address, those that are shared with it, and link-local addresses.
#[inline(never)]
fn check_claim(endpoint: &LocalEndpoint, address: &Address) -> Result<(), DropReason> {
    let own = *address == endpoint.ip6 && !endpoint.ip6.is_none();
    if own || address.is_link_local6() || groups::is_shared_with(endpoint.vni, address, &endpoint.mac) {
        Ok(())
    } else {
        Err(DropReason::SpoofedNeighbour)
    }
}

/// The option with a MAC address, if it is the first one, must contain the endpoint's.
#[inline(never)]
fn check_mac_option(ctx: &TcContext, endpoint: &LocalEndpoint, kind: u8) -> Result<(), DropReason> {
    let Ok([option, length, mac @ ..]) = skb::load::<8>(ctx, ndp::SOLICITATION_LEN) else { return Ok(()) };
    if option == kind && length == 1 && mac != endpoint.mac {
        return Err(DropReason::SpoofedNeighbour);
    }
    Ok(())
}
