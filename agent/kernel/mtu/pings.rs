//! Finds out which sizes of packets pass between this host and an address outside, as `ping -M do -s SIZE` does.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use etherparse::{
    IcmpEchoHeader, Icmpv4Header, Icmpv4Type, Icmpv6Header, Icmpv6Type, Ipv4Header, Ipv6Header,
};
use socket2::{Domain, Protocol, Socket, Type};

/// How long replies are awaited.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The length of the header of an echo request.
const ECHO_HEADER: usize = 8;

/// Sends `count` echo requests of each size, which is that of the IP packet. Returns each size with the number of its replies, as
/// soon as one of the first size has come. It blocks.
///
/// # Errors
/// There is no route, or a router reports that a size is too large. TCP learns from such a report, too.
pub fn replies(address: IpAddr, sizes: &[u16], count: u8) -> io::Result<Vec<(u16, u8)>> {
    let socket = open(address)?;
    let id = rand::random();
    for _ in 0..count {
        for size in sizes {
            socket.send(&request(address, IcmpEchoHeader { id, seq: *size }))?;
        }
    }
    let mut replies = Vec::from_iter(sizes.iter().map(|size| (*size, 0_u8)));
    let end = Instant::now() + TIMEOUT;
    let mut headers = [0; 128];
    while replies.first().is_some_and(|(_, count)| *count == 0)
        && let Some(left) = end.checked_duration_since(Instant::now())
    {
        socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let reply = match (&socket).read(&mut headers) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => continue,
            length => reply(address, &headers[..length?]).filter(|reply| reply.id == id),
        };
        if let Some((_, count)) = replies.iter_mut().find(|(size, _)| reply.is_some_and(|it| it.seq == *size))
        {
            *count = count.saturating_add(1);
        }
    }
    Ok(replies)
}

fn open(address: IpAddr) -> io::Result<Socket> {
    let (domain, protocol, level, option) = match address {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER),
    };
    let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    // `IPV6_PMTUDISC_DO` has the same value.
    let never_fragment = libc::IP_PMTUDISC_DO;
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the descriptor is open, and the option is an `int` that outlives the call.
    if unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const never_fragment).cast(), length)
    } != 0
    {
        return Err(io::Error::last_os_error());
    }
    socket.connect(&SocketAddr::new(address, 0).into())?;
    Ok(socket)
}

/// The sequence number is the size. The kernel adds the checksum of ICMPv6.
fn request(address: IpAddr, echo: IcmpEchoHeader) -> Vec<u8> {
    let ip_header = if address.is_ipv4() { Ipv4Header::MIN_LEN } else { Ipv6Header::LEN };
    let payload = vec![0; usize::from(echo.seq).saturating_sub(ip_header + ECHO_HEADER)];
    let header = match address {
        IpAddr::V4(_) => {
            Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(echo), &payload).to_bytes().to_vec()
        }
        IpAddr::V6(_) => Icmpv6Header::new(Icmpv6Type::EchoRequest(echo)).to_bytes().to_vec(),
    };
    [header, payload].concat()
}

/// Only IPv4 sockets get the IP header.
fn reply(address: IpAddr, packet: &[u8]) -> Option<IcmpEchoHeader> {
    if address.is_ipv4() {
        let (header, _) = Icmpv4Header::from_slice(Ipv4Header::from_slice(packet).ok()?.1).ok()?;
        let Icmpv4Type::EchoReply(echo) = header.icmp_type else { return None };
        return Some(echo);
    }
    let Icmpv6Type::EchoReply(echo) = Icmpv6Header::from_slice(packet).ok()?.0.icmp_type else { return None };
    Some(echo)
}
