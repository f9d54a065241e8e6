//! The tunnel of an encrypted cluster. Packets have the same addresses inside of it as they would have in clear. Its device has
//! no Ethernet headers, so they begin with the IP header.

use aya_ebpf::bindings::{BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR};
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason, Node, Tunnel};
use overlay_packet::{ethernet, icmp, ip, vxlan};

use super::agreement;
use crate::maps;
use crate::packet::extension::{self, UpperLayer};
use crate::packet::{checksum, skb};
use crate::state::route;

/// Offsets in an IPv4 header and in an IPv6 header.
const IDENTIFICATION_AT: usize = 4;
const PROTOCOL_AT: [usize; 2] = [9, 6];
const SOURCE_AT: [usize; 2] = [12, 8];
const DESTINATION_AT: [usize; 2] = [16, 24];

const TCP_FLAGS_AT: usize = 13;
pub(super) const TCP_CHECKSUM_AT: usize = 16;
const UDP_CHECKSUM_AT: usize = 6;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The length of an ICMP error in front of its quote.
const ICMP_LEN: usize = 8;

/// Checks a packet from the tunnel. It has passed no firewall on its way, so it may reach only the data port and the agent.
#[inline(never)]
pub fn receive(ctx: &TcContext, tunnel: &Tunnel, room: &mut ip::Header) -> Result<(), DropReason> {
    let node = maps::node().ok_or(DropReason::NoNode)?;
    let header = read(ctx, room)?;
    if header.destination() != tunnel.address {
        return Err(DropReason::NotForTunnel);
    }
    let transport = extension::upper_layer_at::<0>(ctx, header)?;
    if let Some(UpperLayer { protocol, at }) = transport {
        let port = vxlan::udp_destination(&skb::load(ctx, at)?);
        let is_allowed = match protocol {
            _ if port == tunnel.gossip_port => matches!(protocol, ip::protocol::UDP | ip::protocol::TCP),
            ip::protocol::UDP => port == node.data_port,
            // The agent's own connections have any port.
            ip::protocol::TCP => {
                port == tunnel.api_port || skb::load::<1>(ctx, at + TCP_FLAGS_AT)?[0] & (SYN | ACK) != SYN
            }
            _ => false,
        };
        if !is_allowed {
            return Err(DropReason::NotForTunnel);
        }
    }
    agreement::note_offer(ctx, node, header);
    if header.is_fragment() {
        label_fragment(ctx, 0, true)?;
    }
    if tunnel.address == node.vtep { Ok(()) } else { translate(ctx, header, DESTINATION_AT, &node.vtep) }
}

/// Gives a packet for the tunnel the source address that a router on the underlay would give it.
#[inline(never)]
pub fn send(ctx: &TcContext, node: &Node, tunnel: &Tunnel, room: &mut ip::Header) -> Result<(), DropReason> {
    if tunnel.address == node.vtep {
        return Ok(());
    }
    let header = read(ctx, room)?;
    if header.source() == node.vtep { translate(ctx, header, SOURCE_AT, &tunnel.address) } else { Ok(()) }
}

/// Adds this node's offer to a packet of the data path, if that is an echo.
#[inline(always)]
pub fn offer(ctx: &TcContext, node: &Node, room: &mut ip::Header) -> Result<(), DropReason> {
    agreement::offer(ctx, node, read(ctx, room)?)
}

/// Drops VXLAN for this node that arrives by another device than the tunnel's.
#[inline(never)]
pub fn refuse_clear(ctx: &TcContext, node: &Node, header: &ip::Header) -> Result<(), DropReason> {
    if header.protocol() != ip::protocol::UDP
        || header.destination() != node.vtep
        || route::this_tunnel(ctx).is_some()
    {
        return Ok(());
    }
    let udp = ethernet::LEN + header.length();
    if !header.is_later_fragment()
        && skb::load(ctx, udp).is_ok_and(|udp| vxlan::udp_destination(&udp) == node.data_port)
    {
        return Err(DropReason::InClear);
    }
    if header.is_fragment() { label_fragment(ctx, ethernet::LEN, false) } else { Ok(()) }
}

/// Whether the ICMP message at `at` is an error about VXLAN. The kernel quotes the packet as it came out of the tunnel, and routes
/// the error past the tunnel.
#[inline(never)]
pub fn quotes_vxlan(ctx: &TcContext, node: &Node, v4: bool, at: usize) -> bool {
    let byte = |at| skb::load::<1>(ctx, at).map_or(0, |[byte]| byte);
    let quote = at + ICMP_LEN;
    let (is_error, length) = match v4 {
        true => (icmp::v4::is_error(byte(at)), usize::from(byte(quote) & 0xf) * 4),
        false => (icmp::v6::is_error(byte(at)), ip::V6_LEN),
    };
    is_error
        && byte(quote + of_family(PROTOCOL_AT, v4)) == ip::protocol::UDP
        && skb::load(ctx, quote + length).is_ok_and(|udp| vxlan::udp_destination(&udp) == node.data_port)
}

/// Reads the IP header into memory of the caller, since the stack has no room for it.
#[inline(always)]
fn read<'a>(ctx: &TcContext, header: &'a mut ip::Header) -> Result<&'a ip::Header, DropReason> {
    let v4 = skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be());
    if skb::load_ip_header(ctx, 0, v4, header) { Ok(header) } else { Err(DropReason::Truncated) }
}

#[inline(always)]
const fn of_family([in_v4, in_v6]: [usize; 2], v4: bool) -> usize {
    if v4 { in_v4 } else { in_v6 }
}

/// Writes into the identification of an IPv4 fragment which way it came. Otherwise the kernel would complete a packet from the
/// tunnel with a later fragment that anybody may send in clear.
#[inline(never)]
fn label_fragment(ctx: &TcContext, start: usize, is_from_tunnel: bool) -> Result<(), DropReason> {
    let old: [u8; 2] = skb::load(ctx, start + IDENTIFICATION_AT)?;
    let new = [old[0] & 0x7f | u8::from(is_from_tunnel) << 7, old[1]];
    skb::store(ctx, start + IDENTIFICATION_AT, &new)?;
    checksum::replace_header4(ctx, start, u16::from_ne_bytes(old).into(), u16::from_ne_bytes(new).into(), 2)
}

/// Replaces the address at these offsets of the IP header.
#[inline(never)]
fn translate(ctx: &TcContext, header: &ip::Header, at: [usize; 2], new: &Address) -> Result<(), DropReason> {
    let sum = match extension::upper_layer_at::<0>(ctx, header)? {
        Some(UpperLayer { protocol: ip::protocol::TCP, at }) => Some((at + TCP_CHECKSUM_AT, 0)),
        Some(UpperLayer { protocol: ip::protocol::UDP, at }) => {
            Some((at + UDP_CHECKSUM_AT, BPF_F_MARK_MANGLED_0))
        }
        _ => None,
    };
    let replace = |at: usize, word: u32| {
        let old = u32::from_ne_bytes(skb::load(ctx, at)?).into();
        skb::store(ctx, at, &[word])?;
        if let Some((sum_at, flags)) = sum {
            checksum::replace(ctx, sum_at, old, word.into(), u64::from(flags | BPF_F_PSEUDO_HDR | 4))?;
        }
        Ok(old)
    };
    let ([v4_at, v6_at], words) = (at, new.words());
    if header.is_v4() {
        return checksum::replace_header4(ctx, 0, replace(v4_at, words[3])?, words[3].into(), 4);
    }
    words.into_iter().enumerate().try_for_each(|(n, word)| replace(v6_at + 4 * n, word).map(drop))
}
