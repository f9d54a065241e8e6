//! The frames that the agent sends in the name of a connection's end.

use std::net::{IpAddr, SocketAddr};

use etherparse::icmpv4::DestUnreachableHeader;
use etherparse::icmpv6::DestUnreachableCode;
use etherparse::{
    Icmpv4Type, Icmpv6Type, IpHeaders, LinkSlice, NetSlice, PacketBuilder, PacketBuilderStep, SlicedPacket,
    TcpHeader, TransportSlice,
};
use overlay_abi::Mac;
use overlay_abi::floating::{RELAY_MAC, UDP_KEEPALIVE_HOPS};
use overlay_api::model::Protocol;
use overlay_core::datapath::moves::Introduction;
use overlay_core::diagnosis::doctor::TcpSocket;
use overlay_packet::ethernet;
use overlay_packet::ip::DEFAULT_HOP_LIMIT;

/// The two ends of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ends {
    pub(super) own: SocketAddr,
    pub(super) other: SocketAddr,
}

impl Ends {
    pub(super) const fn of(socket: &TcpSocket) -> Self {
        Self { own: socket.own, other: socket.other }
    }
}

/// The MAC addresses of an endpoint and of its gateway.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) endpoint: Mac,
    pub(super) gateway: Mac,
}

impl Link {
    /// A SYN for an open connection. The container's kernel answers it with an ACK, and changes nothing (RFC 5961, section 4.2).
    pub(super) fn challenge(self, ends: Ends) -> Vec<u8> {
        let mut header = TcpHeader::new(ends.other.port(), ends.own.port(), 0, 0);
        header.syn = true;
        self.segment_to_endpoint(ends, header)
    }

    /// Reads a bare ACK that the endpoint sends to its gateway.
    pub(super) fn read_ack(self, frame: &[u8]) -> Option<(Ends, TcpHeader)> {
        let packet = SlicedPacket::from_ethernet(frame).ok()?;
        let LinkSlice::Ethernet2(ethernet) = packet.link? else { return None };
        let TransportSlice::Tcp(tcp) = packet.transport? else { return None };
        let [own, other]: [IpAddr; 2] = match packet.net? {
            NetSlice::Ipv4(ip) => [ip.header().source_addr().into(), ip.header().destination_addr().into()],
            NetSlice::Ipv6(ip) => [ip.header().source_addr().into(), ip.header().destination_addr().into()],
            NetSlice::Arp(_) => return None,
        };
        let ends =
            Ends { own: (own, tcp.source_port()).into(), other: (other, tcp.destination_port()).into() };
        let is_bare = tcp.ack() && !tcp.syn() && !tcp.fin() && !tcp.rst() && tcp.payload().is_empty();
        (is_bare && ethernet.destination() == self.gateway).then(|| (ends, tcp.to_header()))
    }

    /// Turns such an ACK into a keepalive: a segment just before the bytes that are `in_flight`, which the partner must answer (RFC 9293,
    /// section 3.8.4).
    pub(super) fn keepalive(self, ends: Ends, mut ack: TcpHeader, in_flight: u32) -> Vec<u8> {
        ack.sequence_number = ack.sequence_number.wrapping_sub(in_flight).wrapping_sub(1);
        let macs = [self.endpoint, self.gateway];
        segment(packet(macs, ends.own.ip(), ends.other.ip(), DEFAULT_HOP_LIMIT), ack)
    }

    /// The reset that the sender of such an ACK accepts.
    pub(super) fn reset(self, ends: Ends, ack: &TcpHeader) -> Vec<u8> {
        let mut header = TcpHeader::new(ends.other.port(), ends.own.port(), ack.acknowledgment_number, 0);
        header.rst = true;
        self.segment_to_endpoint(ends, header)
    }

    /// The reset that the receiver of such an ACK accepts.
    pub(super) fn reset_to_other(self, Ends { own, other }: Ends, ack: &TcpHeader) -> Vec<u8> {
        let mut header = TcpHeader::new(own.port(), other.port(), ack.sequence_number, 0);
        header.rst = true;
        segment(packet([self.endpoint, self.gateway], own.ip(), other.ip(), DEFAULT_HOP_LIMIT), header)
    }

    /// The error with which the endpoint would answer a datagram if its port were closed.
    pub(super) fn port_unreachable(self, Ends { own, other }: Ends) -> Vec<u8> {
        let datagram = datagram([self.gateway, self.endpoint], other, own, DEFAULT_HOP_LIMIT);
        let quoted = &datagram[ethernet::LEN..];
        let packet = packet([self.endpoint, self.gateway], own.ip(), other.ip(), DEFAULT_HOP_LIMIT);
        let mut frame = Vec::new();
        let written = if own.is_ipv4() {
            packet
                .icmpv4(Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Port))
                .write(&mut frame, quoted)
        } else {
            packet
                .icmpv6(Icmpv6Type::DestinationUnreachable(DestUnreachableCode::Port))
                .write(&mut frame, quoted)
        };
        written.expect("an error about an empty datagram fits");
        frame
    }

    /// A datagram that opens the way back through the holder, and gets no further.
    pub(super) fn udp_keepalive(self, Ends { own, other }: Ends) -> Vec<u8> {
        datagram([self.endpoint, self.gateway], own, other, UDP_KEEPALIVE_HOPS)
    }

    fn segment_to_endpoint(self, ends: Ends, header: TcpHeader) -> Vec<u8> {
        segment(
            packet([self.gateway, self.endpoint], ends.other.ip(), ends.own.ip(), DEFAULT_HOP_LIMIT),
            header,
        )
    }
}

/// A client's packet that makes the data paths store its flows, and that the backend's kernel discards: a segment without any flag
/// (RFC 9293, section 3.10.7.4), or a datagram that is shorter than its header says.
pub(crate) fn introduction(&Introduction { protocol, client, asked, .. }: &Introduction) -> Vec<u8> {
    let macs = [RELAY_MAC; 2];
    if protocol == Protocol::Tcp {
        let header = TcpHeader::new(client.port(), asked.port(), 0, 0);
        return segment(packet(macs, client.ip(), asked.ip(), DEFAULT_HOP_LIMIT), header);
    }
    let mut frame = datagram(macs, client, asked, DEFAULT_HOP_LIMIT);
    if let [.., length, _checksum, _] = &mut frame[..] {
        *length += 1;
    }
    frame
}

fn datagram(macs: [Mac; 2], from: SocketAddr, to: SocketAddr, hops: u8) -> Vec<u8> {
    let mut frame = Vec::new();
    let packet = packet(macs, from.ip(), to.ip(), hops).udp(from.port(), to.port());
    packet.write(&mut frame, &[]).expect("an empty datagram fits");
    frame
}

fn packet([from_mac, to_mac]: [Mac; 2], from: IpAddr, to: IpAddr, hops: u8) -> PacketBuilderStep<IpHeaders> {
    let frame = PacketBuilder::ethernet2(from_mac, to_mac);
    let octets6 = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => frame.ipv4(from.octets(), to.octets(), hops),
        _ => frame.ipv6(octets6(from), octets6(to), hops),
    }
}

fn segment(packet: PacketBuilderStep<IpHeaders>, header: TcpHeader) -> Vec<u8> {
    let mut frame = Vec::new();
    packet.tcp_header(header).write(&mut frame, &[]).expect("an empty segment fits");
    frame
}
