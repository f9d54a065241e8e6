//! Reads the ends of a connection from a packet of any protocol. A ping has its identifier as both ports, and protocols without ports
//! have 0.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_abi::policies::{direction, judged};
use overlay_packet::transport::{self, tcp};
use overlay_packet::{ethernet, icmp, ip};

use crate::packet::context::{self, PacketContext};
use crate::packet::transport::{Part, Transport};
use crate::packet::{extension, global, skb};
use crate::state::fragment;

/// Keeps a device's fragments apart from those of the network with the same number.
const OF_DEVICE: u32 = 1 << 31;

/// Reads the packet into the context. An echo request gets TCP's flag SYN, and its reply ACK.
#[inline(always)]
pub fn read(ctx: &TcContext, packet: &mut PacketContext, device: u32) -> Result<(), DropReason> {
    packet.set_arrival();
    packet.read(ctx, 0)?;
    if !fragment::read_transport(ctx, packet, device | OF_DEVICE) {
        global::from_number(read_unusual_ends(ctx.skb.skb, packet, device))?;
    }
    fragment::store_ports(packet, device | OF_DEVICE);
    Ok(())
}

/// The protocol and the server's port of the context's key and flow, as rules have them.
#[inline(always)]
pub fn service(packet: &PacketContext) -> (u8, u16) {
    let key = &packet.key;
    let is_out = packet.flow.judged & judged::DIRECTION == direction::OUT;
    match key.protocol {
        ip::protocol::ICMP | ip::protocol::ICMPV6 => (ip::protocol::ICMP, 0),
        protocol => (protocol, if is_out { key.destination_port } else { key.source_port }),
    }
}

/// Whether a packet that has been read keeps the link working: ARP, Neighbour Discovery, or a report of multicast groups.
#[inline(never)]
pub fn is_of_link(ctx: &TcContext, packet: &PacketContext) -> bool {
    let header = packet.ip();
    match packet.headers.ethernet.ethertype() {
        ethernet::ARP => true,
        ethernet::IPV6 if packet.transport.protocol == ip::protocol::ICMPV6 && !packet.is_icmp_error() => {
            match skb::load(ctx, packet.transport.at) {
                // No router forwards these.
                Ok([icmp::v6::NEIGHBOUR_SOLICITATION | icmp::v6::NEIGHBOUR_ADVERTISEMENT]) => {
                    header.hop_limit() == u8::MAX && header.total_length() <= MAX_NEIGHBOUR_LENGTH
                }
                Ok(
                    [
                        icmp::v6::LISTENER_QUERY..=icmp::v6::ROUTER_SOLICITATION
                        | icmp::v6::LISTENER_REPORT_V2,
                    ],
                ) => header.destination().is_multicast_or_broadcast(),
                _ => false,
            }
        }
        _ => false,
    }
}

/// The length of a neighbour solicitation with a MAC address and a nonce.
pub const MAX_NEIGHBOUR_LENGTH: usize = ip::V6_LEN + 40;

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn read_unusual_ends(skb: *mut __sk_buff, packet: *mut PacketContext, device: u32) -> u32 {
    // SAFETY: the caller lends the spare context.
    let packet = unsafe { context::spare_of_caller(packet) };
    packet.map_or(0, |packet| global::to_number(read_unusual(&TcContext::new(skb), packet, device)))
}

/// Reads what is neither TCP nor UDP, or has extension headers.
#[inline(always)]
fn read_unusual(ctx: &TcContext, packet: &mut PacketContext, device: u32) -> Result<(), DropReason> {
    let PacketContext { headers, quoted, transport, .. } = packet;
    let header = &headers.ip;
    if transport.part == Part::LaterFragment {
        let is_known = fragment::find_ports(header, transport, device | OF_DEVICE);
        return if is_known { Ok(()) } else { Err(DropReason::UnknownFragment) };
    }
    let upper = extension::upper_layer(ctx, header)?.ok_or(DropReason::UnknownFragment)?;
    (transport.protocol, transport.at) = (upper.protocol, upper.at);
    if !read_ports(ctx, transport)? {
        return Ok(());
    }
    let quote = upper.at + icmp::LEN;
    if !skb::load_ip_header(ctx, quote, header.is_v4(), quoted) || quoted.source() != header.destination() {
        return Err(DropReason::UnknownError);
    }
    (transport.protocol, transport.at, transport.part) =
        (quoted.protocol(), quote + quoted.length(), Part::Quoted);
    read_ports(ctx, transport)?;
    core::mem::swap(&mut transport.source_port, &mut transport.destination_port);
    Ok(())
}

/// Returns whether the header is that of an ICMP error.
#[inline(never)]
fn read_ports(ctx: &TcContext, to: &mut Transport) -> Result<bool, DropReason> {
    (to.source_port, to.destination_port, to.flags) = (0, 0, 0);
    match to.protocol {
        ip::protocol::TCP | ip::protocol::UDP | ip::protocol::SCTP => {
            (to.source_port, to.destination_port) = transport::ports(&skb::load(ctx, to.at)?);
            if to.protocol == ip::protocol::TCP && to.part != Part::Quoted {
                [to.flags] = skb::load(ctx, to.at + tcp::FLAGS_AT)?;
            }
        }
        ip::protocol::ICMP | ip::protocol::ICMPV6 => {
            let [kind, _, _, _, high, low] = skb::load(ctx, to.at)?;
            to.flags = match (to.protocol == ip::protocol::ICMP, kind) {
                (true, icmp::v4::ECHO_REQUEST) | (false, icmp::v6::ECHO_REQUEST) => tcp::SYN,
                (true, icmp::v4::ECHO_REPLY) | (false, icmp::v6::ECHO_REPLY) => tcp::ACK,
                (true, _) => return Ok(icmp::v4::is_error(kind)),
                (false, _) => return Ok(icmp::v6::is_error(kind)),
            };
            let id = u16::from_be_bytes([high, low]);
            (to.source_port, to.destination_port) = (id, id);
        }
        _ => {}
    }
    Ok(false)
}
