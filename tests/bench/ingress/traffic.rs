//! The published ports, and the frames that clients send to them.

use std::net::{IpAddr, Ipv6Addr};

use overlay_packet::transport::{tcp, udp};
use overlay_packet::{checksum, ethernet, ip};

/// What each frame has where a TCP header would end. The sinks recognize it by that.
pub(super) const SIGNATURE: [u8; 4] = *b"load";
/// The length of the transport header and the payload. With IPv4, the frame then has Ethernet's minimum of 60 bytes.
const SEGMENT_LEN: u8 = 26;

/// The first address of the clients. RFC 2544 and RFC 5180 reserve these ranges for benchmarks.
const CLIENTS4: [u8; 4] = [198, 18, 0, 0];
const CLIENTS6: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0);
/// The clients' ports. Their number is prime, so a pair of address and port repeats only after billions of clients.
const FIRST_CLIENT_PORT: u16 = 1024;
const CLIENT_PORTS: u32 = 60_013;

/// A service with one published port, for TCP and UDP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) name: &'static str,
    pub(super) port: u16,
    pub(super) allow_from: Option<&'static str>,
}

impl Service {
    pub(super) const OPEN: Self = Self { name: "open", port: 8080, allow_from: None };
    pub(super) const SNAT: Self = Self { name: "snat", port: 8081, allow_from: None };
    /// It admits the clients, and its backend has a policy.
    pub(super) const GUARDED: Self = Self { name: "guarded", port: 8082, allow_from: Some("198.18.0.0/16") };
    /// It excludes the clients.
    pub(super) const CLOSED: Self = Self { name: "closed", port: 8083, allow_from: Some("203.0.113.0/24") };
    /// Its network has no IPv6.
    pub(super) const TRANSLATED: Self = Self { name: "translated", port: 8084, allow_from: None };
    pub(super) const ALL: [Self; 5] = [Self::OPEN, Self::SNAT, Self::GUARDED, Self::CLOSED, Self::TRANSLATED];
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Packet {
    Udp,
    /// A segment of an open TCP connection.
    Ack,
    Syn,
}

/// What the clients send.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) service: Service,
    pub(super) packet: Packet,
    pub(super) is_ipv6: bool,
    /// Whether the firewall of Overlay's hosts judges the clients.
    pub(super) has_firewall: bool,
}

impl Traffic {
    /// The number of clients that take turns. Each SYN comes from a new one.
    pub(super) fn known_flows(self) -> Option<u32> {
        (self.packet != Packet::Syn).then_some(10_000)
    }

    pub(super) fn is_excluded(self) -> bool {
        self.service == Service::CLOSED
    }
}

/// The frames for one node, from one client after the other.
pub(super) struct Frames {
    /// The source port, the end of the source address and the checksums are 0.
    template: Vec<u8>,
    /// The running sums of the template, for the checksums of an IPv4 header and of the transport header.
    ip_sum: Option<u32>,
    transport_sum: u32,
    /// The offsets of the source address's last two bytes, and of the transport header's checksum.
    client_at: usize,
    checksum_at: usize,
    clients: u32,
    next: u32,
}

impl Frames {
    pub(super) fn new(traffic: Traffic, mac: [u8; 6], address: IpAddr) -> Self {
        let (protocol, checksum_at) = match traffic.packet {
            Packet::Udp => (ip::protocol::UDP, udp::CHECKSUM_AT),
            Packet::Ack | Packet::Syn => (ip::protocol::TCP, tcp::CHECKSUM_AT),
        };
        let hops = ip::DEFAULT_HOP_LIMIT;
        let (ethertype, fields, addresses) = match address {
            IpAddr::V4(address) => (
                ethernet::IPV4,
                vec![0x45, 0, 0, ip::V4_LEN as u8 + SEGMENT_LEN, 0, 0, 0, 0, hops, protocol, 0, 0],
                [CLIENTS4, address.octets()].concat(),
            ),
            IpAddr::V6(address) => (
                ethernet::IPV6,
                vec![0x60, 0, 0, 0, 0, SEGMENT_LEN, protocol, hops],
                [CLIENTS6.octets(), address.octets()].concat(),
            ),
        };
        let segment = segment(traffic);
        let (transport_at, address_sum) =
            (ethernet::LEN + fields.len() + addresses.len(), checksum::add(0, &addresses));
        let router = [2, 0, 0, 0, 0, 0];
        Self {
            template: [&mac[..], &router, &ethertype.to_be_bytes(), &fields, &addresses, &segment].concat(),
            ip_sum: address.is_ipv4().then(|| checksum::add(address_sum, &fields)),
            transport_sum: checksum::add(address_sum + u32::from(protocol + SEGMENT_LEN), &segment),
            client_at: transport_at - addresses.len() / 2 - 2,
            checksum_at: transport_at + checksum_at,
            clients: traffic.known_flows().unwrap_or(u32::MAX),
            next: 0,
        }
    }

    pub(super) fn frame_len(&self) -> usize {
        self.template.len()
    }

    /// Writes the next client's frame.
    pub(super) fn write_next(&mut self, frame: &mut [u8]) {
        let (client, port) = (self.next as u16, FIRST_CLIENT_PORT + (self.next % CLIENT_PORTS) as u16);
        self.next = (self.next + 1) % self.clients;
        frame.copy_from_slice(&self.template);
        let mut set = |at: usize, word: u16| [frame[at], frame[at + 1]] = word.to_be_bytes();
        set(self.client_at, client);
        set(self.template.len() - usize::from(SEGMENT_LEN), port);
        if let Some(sum) = self.ip_sum {
            set(ethernet::LEN + 10, checksum::finish(sum + u32::from(client)));
        }
        let sum = checksum::finish(self.transport_sum + u32::from(client) + u32::from(port));
        // To UDP, 0 means that there is no checksum.
        set(self.checksum_at, if sum == 0 { 0xffff } else { sum });
    }
}

fn segment(traffic: Traffic) -> [u8; SEGMENT_LEN as usize] {
    let mut segment = [0; SEGMENT_LEN as usize];
    segment[2..4].copy_from_slice(&traffic.service.port.to_be_bytes());
    if traffic.packet == Packet::Udp {
        segment[5] = SEGMENT_LEN;
    } else {
        let flags = if traffic.packet == Packet::Syn { tcp::SYN } else { tcp::ACK };
        // The header has no options, and the largest window.
        segment[tcp::FLAGS_AT - 1..tcp::CHECKSUM_AT].copy_from_slice(&[0x50, flags, 0xff, 0xff]);
    }
    segment[tcp::LEN..][..SIGNATURE.len()].copy_from_slice(&SIGNATURE);
    segment
}
