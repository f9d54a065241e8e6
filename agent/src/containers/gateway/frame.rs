//! The Ethernet frames between endpoints and the gateway.

use std::net::IpAddr;

use etherparse::{
    EtherType, Ethernet2Header, IpFragOffset, IpNumber, Ipv4Header, Ipv6FragmentHeader, Ipv6Header, NetSlice,
    PacketBuilder, SlicedPacket, TransportSlice, UdpHeader,
};
use overlay_abi::vni_of_gateway;

/// The hop limit of the gateway's packets.
pub(super) const HOP_LIMIT: u8 = 64;

/// The bytes of a datagram in one packet. With its headers, that fits into the 1,280 bytes that every endpoint takes.
const MAX_WHOLE: usize = 1240;
const MAX_FRAGMENT: usize = MAX_WHOLE - Ipv6FragmentHeader::LEN;

/// A packet from an endpoint to the gateway of one of its networks.
pub(super) struct Request<'a> {
    /// The VNI of the network.
    pub(super) vni: u32,
    /// The endpoint's MAC address.
    pub(super) client: [u8; 6],
    /// The endpoint's IP address.
    pub(super) source: IpAddr,
    /// The gateway's IP address.
    pub(super) destination: IpAddr,
    /// The whole IP packet.
    pub(super) packet: &'a [u8],
    /// The datagram, or `None` if this is a TCP or ICMP packet.
    pub(super) datagram: Option<Datagram<'a>>,
    /// The port to which this packet opens a connection, if it is a SYN.
    pub(super) syn_to: Option<u16>,
}

pub(super) struct Datagram<'a> {
    pub(super) source_port: u16,
    pub(super) destination_port: u16,
    pub(super) payload: &'a [u8],
}

impl<'a> Request<'a> {
    /// Reads a frame. Returns `None` if it has no UDP, TCP or ICMP packet for a gateway.
    pub(super) fn parse(frame: &'a [u8]) -> Option<Self> {
        let (ethernet, packet) = Ethernet2Header::from_slice(frame).ok()?;
        let sliced = SlicedPacket::from_ether_type(ethernet.ether_type, packet).ok()?;
        let (source, destination) = addresses(&sliced)?;
        let syn_to = match &sliced.transport {
            Some(TransportSlice::Tcp(tcp)) if tcp.syn() && !tcp.ack() => Some(tcp.destination_port()),
            _ => None,
        };
        let datagram = match sliced.transport? {
            TransportSlice::Udp(udp) => Some(Datagram {
                source_port: udp.source_port(),
                destination_port: udp.destination_port(),
                payload: udp.payload(),
            }),
            TransportSlice::Tcp(_) | TransportSlice::Icmpv4(_) | TransportSlice::Icmpv6(_) => None,
            _ => return None,
        };
        let vni = vni_of_gateway(ethernet.destination)?;
        Some(Self { vni, client: ethernet.source, source, destination, packet, datagram, syn_to })
    }

    /// What is needed to respond later.
    pub(super) fn without_payload(&self) -> Request<'static> {
        let datagram = self.datagram.as_ref().map(|datagram| Datagram { payload: &[], ..*datagram });
        Request { packet: &[], datagram, ..*self }
    }

    /// Makes the frames with the response to a UDP packet.
    pub(super) fn respond(&self, payload: &[u8]) -> Option<Vec<Vec<u8>>> {
        let Datagram { source_port, destination_port, .. } = *self.datagram.as_ref()?;
        let ethernet = PacketBuilder::ethernet2(overlay_abi::gateway_mac(self.vni), self.client);
        let packet = match (self.destination, self.source) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), HOP_LIMIT),
            (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), HOP_LIMIT),
            _ => return None,
        };
        let packet = packet.udp(destination_port, source_port);
        let mut frame = Vec::with_capacity(packet.size(payload.len()));
        packet.write(&mut frame, payload).ok()?;
        if UdpHeader::LEN + payload.len() <= MAX_WHOLE { Some(vec![frame]) } else { fragments(&frame) }
    }
}

/// A packet's source and destination.
pub(super) fn addresses(packet: &SlicedPacket<'_>) -> Option<(IpAddr, IpAddr)> {
    match packet.net.as_ref()? {
        NetSlice::Ipv4(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Ipv6(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Arp(_) => None,
    }
}

/// Cuts the IP packet in a frame into fragments (RFC 791, RFC 8200).
fn fragments(frame: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (ethernet, packet) = frame.split_at(Ethernet2Header::LEN);
    let is_v4 = packet.first()? >> 4 == 4;
    let (header, datagram) = packet.split_at(if is_v4 { Ipv4Header::MIN_LEN } else { Ipv6Header::LEN });
    let identification: u32 = rand::random();
    let fragment = |(number, data): (usize, &[u8])| {
        let offset = IpFragOffset::try_new((number * MAX_FRAGMENT / 8).try_into().ok()?).ok()?;
        let more = (number + 1) * MAX_FRAGMENT < datagram.len();
        let headers = if is_v4 {
            let mut ip = Ipv4Header::from_slice(header).ok()?.0;
            (ip.identification, ip.dont_fragment) = (identification as u16, false);
            (ip.fragment_offset, ip.more_fragments) = (offset, more);
            ip.set_payload_len(data.len()).ok()?;
            ip.header_checksum = ip.calc_header_checksum();
            ip.to_bytes().to_vec()
        } else {
            let mut ip = Ipv6Header::from_slice(header).ok()?.0;
            let extension = Ipv6FragmentHeader::new(ip.next_header, offset, more, identification);
            ip.next_header = IpNumber::IPV6_FRAGMENTATION_HEADER;
            ip.set_payload_length(Ipv6FragmentHeader::LEN + data.len()).ok()?;
            [&ip.to_bytes()[..], &extension.to_bytes()].concat()
        };
        Some([ethernet, &headers, data].concat())
    };
    datagram.chunks(MAX_FRAGMENT).enumerate().map(fragment).collect()
}

/// Makes the frame of an IP packet to an endpoint.
pub(super) fn to_endpoint(packet: &[u8], gateway: [u8; 6], endpoint: [u8; 6]) -> Vec<u8> {
    let is_v4 = packet.first().is_some_and(|first| first >> 4 == 4);
    let ether_type = if is_v4 { EtherType::IPV4 } else { EtherType::IPV6 };
    [&Ethernet2Header { source: gateway, destination: endpoint, ether_type }.to_bytes(), packet].concat()
}
