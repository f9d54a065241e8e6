//! Carries TCP through the tunnel as TCP, see [`overlay_packet::translation`]. The translation takes the place of VXLAN's headers
//! and of nothing else: NAT, policies and the checks of [`super::decap`] see the same frames in both formats.

use core::ops::RangeInclusive;

use aya_ebpf::bindings::{__sk_buff, BPF_F_PSEUDO_HDR};
use aya_ebpf::programs::TcContext;
use overlay_abi::events::PacketSummary;
use overlay_abi::{Address, DropReason, floating};
use overlay_packet::{ethernet, ip, translation};

use super::agreement;
use super::wireguard::TCP_CHECKSUM_AT;
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::{checksum, global, mss};
use crate::state::route;

/// Translated segments of these sizes become UDP datagrams of 1,424 bytes. `wireguard-go` hands 46 of those to the kernel at once, which
/// with their headers is just more than a device takes (`gso_max_size`). The kernel then cuts them itself, at half the speed.
const SLOW_SEGMENT_SIZES: RangeInclusive<u16> = 1317..=1332;

/// Translates the packet with the headers in its context, and redirects it into the tunnel. It passes if it needs VXLAN.
#[inline(always)]
pub fn send(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    global::outcome_from_number(send_translated(ctx.skb.skb, packet, vni, peer))
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn send_translated(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    vni: u32,
    peer: *const Address,
) -> u32 {
    // SAFETY: `send` passes references. The verifier demands the checks for null.
    let (Some(packet), Some(peer)) = (unsafe { (packet.as_mut(), peer.as_ref()) }) else {
        return global::outcome_to_number(Ok(Verdict::Pass));
    };
    global::outcome_to_number(translate(&TcContext::new(skb), packet, vni, peer))
}

#[inline(always)]
fn translate(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    let headers = &mut packet.headers;
    // The packets of egress IPs need the VXLAN device at the other end.
    if vni == floating::VNI
        || !translation::is_possible(&headers.ethernet, &headers.ip, skb::is_gso(ctx))
        || !headers.ip.is_v4()
            && !maps::network(vni).is_some_and(|it| translation::is_within(&headers.ip, &it.gateway6))
        || !agreement::exists(peer)
    {
        return Ok(Verdict::Pass);
    }
    let (Some(node), Some(tunnel)) = (maps::node(), route::tunnel()) else { return Ok(Verdict::Pass) };
    // NAT may have left new ports behind the IPv4 header, where the IPv6 header will be.
    headers.write(ctx)?;
    let numbers = (translation::number(&tunnel.address), translation::number(peer));
    let difference = translation::translate(&mut headers.ethernet, &mut headers.ip, numbers, vni);
    skb::set_family(ctx, false).map_err(|_| DropReason::EncapFailed)?;
    headers.write(ctx)?;
    update_checksum(ctx, ip::V6_LEN, difference)?;
    ctx.set_mark(node.mark);
    Ok(skb::redirect_to(tunnel.ifindex))
}

/// Whether the program runs on the tunnel, and on a translated packet. The packet begins with its IP header.
#[inline(always)]
pub fn is_translated(ctx: &TcContext) -> bool {
    route::this_tunnel(ctx).is_some()
        && skb::load(ctx, 0).is_ok_and(|start| translation::is_translated(&start))
}

/// Turns a translated frame into the one that VXLAN would have carried. Sets its network in the context, and the peer that has
/// sent it: WireGuard takes the number in the source address from that peer alone.
#[inline(never)]
pub fn restore(ctx: &TcContext, packet: &mut PacketContext, peer: &mut Address) -> Result<(), DropReason> {
    packet.read(ctx, 0)?;
    let (headers, tunnel) = (&mut packet.headers, route::tunnel().ok_or(DropReason::NoTunnel)?);
    if !translation::is_for(&headers.ip, translation::number(&tunnel.address)) {
        return Err(DropReason::NotForTunnel);
    }
    let [source, destination] = headers.ip.ends6();
    *peer = agreement::peer(translation::number_in(source)).ok_or(DropReason::UnknownVtep)?.copy_by_words();
    packet.vni = translation::vni_in(source, destination);
    let gateway = match translation::was_v6(source) {
        true => Some(gateway6(packet.vni).ok_or(DropReason::UnknownNetwork)?),
        false => None,
    };
    let difference = translation::restore(&mut headers.ethernet, &mut headers.ip, gateway);
    skb::set_family(ctx, gateway.is_none())?;
    headers.write(ctx)?;
    update_checksum(ctx, if gateway.is_none() { ip::V4_LEN } else { ip::V6_LEN }, difference)
}

/// Keeps the receiver of a restored SYN from sending [segments that are slow](SLOW_SEGMENT_SIZES). The context has its headers.
#[inline(always)]
pub fn avoid_slow_segments(ctx: &TcContext, packet: &PacketContext) -> Result<(), DropReason> {
    if packet.headers.may_open_or_reset(ctx) {
        mss::avoid(ctx, packet.ip(), SLOW_SEGMENT_SIZES)
    } else {
        Ok(())
    }
}

#[inline(always)]
fn gateway6(vni: u32) -> Option<&'static Address> {
    maps::network(vni).map(|network| &network.gateway6).filter(|gateway| !gateway.is_none())
}

#[inline(always)]
fn update_checksum(ctx: &TcContext, ip_length: usize, difference: u32) -> Result<(), DropReason> {
    let at = ethernet::LEN + ip_length + TCP_CHECKSUM_AT;
    checksum::replace(ctx, at, 0, difference.into(), BPF_F_PSEUDO_HDR.into())
}

/// Makes the summary of a translated packet the same as that of VXLAN, and leaves others as they are. See [`global`].
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn restore_summary(summary: *mut PacketSummary, is_leaving: u32) -> u32 {
    // SAFETY: the caller passes a mutable reference. The verifier demands the check for null.
    unsafe { summary.as_mut() }.and_then(|summary| undo_in_summary(summary, is_leaving != 0)).is_some().into()
}

#[inline(always)]
fn undo_in_summary(summary: &mut PacketSummary, is_leaving: bool) -> Option<()> {
    const ANY_V4: Address = Address::v4([0; 4]);
    let PacketSummary { source, destination, .. } = &*summary;
    if !translation::has_prefix(source) {
        return None;
    }
    let peer = agreement::peer(translation::number_in(if is_leaving { destination } else { source }))?;
    let vni = translation::vni_in(source, destination);
    let subnet = if translation::was_v6(source) { gateway6(vni)?.copy_by_words() } else { ANY_V4 };
    (summary.peer, summary.vni) = (peer.copy_by_words(), vni);
    summary.source_mac = translation::mac_in(&summary.source);
    summary.destination_mac = translation::mac_in(&summary.destination);
    summary.source = translation::address_in(&summary.source, &subnet);
    summary.destination = translation::address_in(&summary.destination, &subnet);
    Some(())
}
