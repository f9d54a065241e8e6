//! Receives the ICMP errors by which routers report that a packet to a peer's data port was too big. Anybody can forge them, so
//! they must never set an MTU: they only say which one to try (RFC 8899, section 4.6).

use std::io::{self, Read as _};
use std::net::IpAddr;

use etherparse::icmpv4::{self, DestUnreachableHeader::FragmentationNeeded};
use etherparse::{
    Icmpv4Header, Icmpv4Type, Icmpv6Header, Icmpv6Type, IpNumber, Ipv4Header, LaxIpSlice, UdpHeader, icmpv6,
};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The number of bytes that are read of an error: enough for all headers.
const HEADERS_LENGTH: usize = 256;

/// A router's report about a UDP packet.
#[derive(Debug, Clone, Copy)]
pub struct TooBig {
    /// The packet's destination address.
    pub destination: IpAddr,
    /// The packet's destination port.
    pub port: u16,
    /// The MTU of the router's next link, in bytes.
    pub mtu: u16,
}

/// A raw socket that gets a copy of the host's ICMP errors of one address family.
pub struct TooBigSocket {
    socket: AsyncFd<Socket>,
    ipv6: bool,
}

impl TooBigSocket {
    /// Opens the socket.
    ///
    /// # Errors
    /// The kernel does not have the address family, or the agent lacks `CAP_NET_RAW`.
    pub fn open(ipv6: bool) -> io::Result<Self> {
        // Only IPv4 sockets get the IP header. Routers add no options to it.
        let (domain, protocol, filter) = match ipv6 {
            true => (Domain::IPV6, Protocol::ICMPV6, filter(0, [icmpv6::TYPE_PACKET_TOO_BIG, 0])),
            false => {
                let kind = [icmpv4::TYPE_DEST_UNREACH, icmpv4::CODE_DST_UNREACH_NEED_FRAG];
                (Domain::IPV4, Protocol::ICMPV4, filter(Ipv4Header::MIN_LEN, kind))
            }
        };
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
        socket.attach_filter(&filter)?;
        // SAFETY: `Socket` owns the descriptor, and neither closes nor replaces it while it lives.
        Ok(Self { socket: unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?, ipv6 })
    }

    /// Waits for the next error. Returns nothing if it is malformed, or not about a UDP packet.
    ///
    /// # Errors
    /// The socket cannot be read.
    pub async fn receive(&self) -> io::Result<Option<TooBig>> {
        let mut error = [0; HEADERS_LENGTH];
        let length = self.socket.async_io(Interest::READABLE, |mut socket| socket.read(&mut error)).await?;
        Ok(parse(&error[..length], self.ipv6))
    }
}

/// Accepts the packets that have this ICMP type and code at `offset`, so that pings do not wake the agent.
fn filter(offset: usize, kind: [u8; 2]) -> [SockFilter; 4] {
    use libc::{BPF_ABS, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
    [
        SockFilter::new((BPF_LD | BPF_H | BPF_ABS) as u16, 0, 0, offset as u32),
        SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, 1, u16::from_be_bytes(kind).into()),
        SockFilter::new(BPF_RET as u16, 0, 0, u32::MAX),
        SockFilter::new(BPF_RET as u16, 0, 0, 0),
    ]
}

/// Reads an error as the socket of this address family receives it.
pub fn parse(error: &[u8], ipv6: bool) -> Option<TooBig> {
    let (mtu, quote) = if ipv6 {
        let (header, quote) = Icmpv6Header::from_slice(error).ok()?;
        let Icmpv6Type::PacketTooBig { mtu } = header.icmp_type else { return None };
        (mtu.try_into().ok()?, quote)
    } else {
        let (header, quote) = Icmpv4Header::from_slice(Ipv4Header::from_slice(error).ok()?.1).ok()?;
        let Icmpv4Type::DestinationUnreachable(FragmentationNeeded { next_hop_mtu }) = header.icmp_type
        else {
            return None;
        };
        (next_hop_mtu, quote)
    };
    let (packet, _) = LaxIpSlice::from_slice(quote).ok()?;
    let (udp, _) = UdpHeader::from_slice(packet.payload().payload).ok()?;
    let report = TooBig { destination: packet.destination_addr(), port: udp.destination_port, mtu };
    (packet.payload_ip_number() == IpNumber::UDP).then_some(report)
}
