//! Sends the packets of a trace. The functions with sockets block, and use the calling thread's network namespace.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use etherparse::{IcmpEchoHeader, Icmpv4Header, Icmpv4Type, PacketBuilder};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use overlay_api::model::Protocol;
use overlay_core::diagnosis::trace::{Lookup, Outcome, Probe, Sent};
use overlay_packet::{icmp, ip};
use overlayd_kernel::clock;
use overlayd_kernel::netlink::Netlink;
use socket2::{Domain, Socket, Type};

use crate::datapath::events::Events;

/// How long a sender waits. TCP repeats a lost SYN once in this time.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the nodes get to reply to a client. No socket tells when they have.
const CLIENT_WAIT: Duration = Duration::from_millis(500);
/// How long a DNS query may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The MAC addresses of a client's packet. The destination is a group, so the host does not route the packet, and the programs send
/// no frame to these addresses.
const CLIENT_MAC: [u8; 6] = [0x02, 0x6f, 0x79, 0, 0, 1];
const GROUP_MAC: [u8; 6] = [0x03, 0x6f, 0x79, 0, 0, 1];

/// Sends the probe from a socket, as a program would.
pub(super) fn from_socket(probe: Probe) -> Result<Sent> {
    let (domain, v4) = (Domain::for_address(probe.to), probe.to.is_ipv4());
    let socket = match probe.protocol {
        Some(Protocol::Tcp) => Socket::new(domain, Type::STREAM, None),
        Some(Protocol::Udp) => Socket::new(domain, Type::DGRAM, None),
        None if v4 => Socket::new(domain, Type::RAW, Some(socket2::Protocol::ICMPV4)),
        None => Socket::new(domain, Type::RAW, Some(socket2::Protocol::ICMPV6)),
    };
    let socket = socket.context("opening a socket")?;
    if probe.protocol.is_some() {
        let own = any_address(probe.to, probe.port);
        socket.bind(&own.into()).with_context(|| format!("binding port {}; try again", probe.port))?;
    }
    let at = clock::since_boot();
    let result = match probe.protocol {
        // A reset ends the connection, so that the port is free at once.
        Some(Protocol::Tcp) => socket
            .set_linger(Some(Duration::ZERO))
            .and_then(|()| socket.connect_timeout(&probe.to.into(), REPLY_TIMEOUT)),
        Some(Protocol::Udp) => exchange(&socket.into(), probe.to, &[], REPLY_TIMEOUT, |_| Some(())),
        None => ping(&socket.into(), probe),
    };
    let outcome = match result {
        Ok(()) => Outcome::Answered,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Refused,
        // The program has accepted the connection, and aborted it at once.
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Outcome::Answered,
        Err(error) if error.kind() == ErrorKind::TimedOut => Outcome::Silence,
        Err(error) => Outcome::Error(error.to_string()),
    };
    Ok(Sent { at, took: clock::since_boot().saturating_sub(at), outcome })
}

/// Lets the probe arrive from the client's address. The firewall and `rp_filter` must see it on the device that leads to the client.
pub(super) async fn from_client(events: &Events, client: IpAddr, probe: Probe) -> Result<Sent> {
    let (device, sequence) = (Netlink::open()?.device_to(client).await, rand::random::<u32>());
    let frame = |is_reset: bool| {
        let (ethernet, mut frame) = (PacketBuilder::ethernet2(CLIENT_MAC, GROUP_MAC), Vec::new());
        let packet = match (client, probe.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                ethernet.ipv4(from.octets(), to.octets(), ip::DEFAULT_HOP_LIMIT)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                ethernet.ipv6(from.octets(), to.octets(), ip::DEFAULT_HOP_LIMIT)
            }
            _ => bail!("the addresses are of different families"),
        };
        let (from, to) = (probe.port, probe.to.port());
        match probe.protocol.context("a client needs a port")? {
            Protocol::Udp => packet.udp(from, to).write(&mut frame, &[])?,
            Protocol::Tcp if is_reset => {
                packet.tcp(from, to, sequence.wrapping_add(1), 0).rst().write(&mut frame, &[])?;
            }
            Protocol::Tcp => packet.tcp(from, to, sequence, u16::MAX).syn().write(&mut frame, &[])?,
        }
        Ok(frame)
    };
    let (first, at) = (frame(false)?, clock::since_boot());
    events.receive(&first, device)?;
    tokio::time::sleep(CLIENT_WAIT).await;
    if probe.protocol == Some(Protocol::Tcp) {
        // Otherwise the backend would repeat its reply to the client for a minute.
        events.receive(&frame(true)?, device)?;
    }
    Ok(Sent { at, took: CLIENT_WAIT, outcome: Outcome::Silence })
}

/// Asks a resolver for the name's IPv4 addresses, and for its IPv6 addresses if it has none.
pub(super) fn look_up(resolver: SocketAddr, name: &str) -> (Lookup, Duration) {
    let start = Instant::now();
    let lookup = match query(resolver, name, RecordType::A) {
        Ok(Lookup::Addresses(addresses)) if addresses.is_empty() => query(resolver, name, RecordType::AAAA),
        other => other,
    };
    (lookup.unwrap_or_else(|error| Lookup::Failed(format!("{error:#}"))), start.elapsed())
}

fn query(resolver: SocketAddr, name: &str, record_type: RecordType) -> Result<Lookup> {
    let mut name = Name::from_str_relaxed(name)?;
    name.set_fqdn(true);
    let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, record_type));
    let socket = UdpSocket::bind(any_address(resolver, 0))?;
    let response = exchange(&socket, resolver, &query.to_vec()?, LOOKUP_TIMEOUT, |bytes| {
        Message::from_vec(bytes).ok().filter(|response| response.id == query.id)
    })?;
    Ok(match response.response_code {
        ResponseCode::NoError => {
            Lookup::Addresses(response.answers.iter().filter_map(|it| it.data.ip_addr()).collect())
        }
        ResponseCode::NXDomain => Lookup::Denied,
        other => Lookup::Failed(format!("the response is \"{other}\"")),
    })
}

fn ping(socket: &UdpSocket, probe: Probe) -> io::Result<()> {
    let [high, low] = probe.port.to_be_bytes();
    let echo = IcmpEchoHeader { id: probe.port, seq: 0 };
    let (request, reply) = match probe.to {
        SocketAddr::V4(_) => (
            Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(echo), &[]).to_bytes().to_vec(),
            icmp::v4::ECHO_REPLY,
        ),
        // The kernel adds the checksum of ICMPv6 (RFC 3542, section 3.1).
        SocketAddr::V6(_) => (vec![icmp::v6::ECHO_REQUEST, 0, 0, 0, high, low, 0, 0], icmp::v6::ECHO_REPLY),
    };
    // A raw socket of IPv4 gets the IP header, too.
    exchange(socket, probe.to, &request, REPLY_TIMEOUT, |packet| {
        let [kind, _, _, _, id @ .., _, _] = *packet.last_chunk::<{ icmp::LEN }>()?;
        (kind == reply && id == [high, low]).then_some(())
    })
}

/// Sends a datagram, and waits for one that `read` accepts.
fn exchange<T>(
    socket: &UdpSocket,
    to: SocketAddr,
    request: &[u8],
    timeout: Duration,
    read: impl Fn(&[u8]) -> Option<T>,
) -> io::Result<T> {
    socket.connect(to)?;
    socket.send(request)?;
    let (start, mut buffer) = (Instant::now(), [0; 2048]);
    while let Some(left) = timeout.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        socket.set_read_timeout(Some(left))?;
        match socket.recv(&mut buffer).map(|length| read(&buffer[..length])) {
            Ok(Some(response)) => return Ok(response),
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Err(error);
            }
            Ok(None) | Err(_) => {}
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, format!("no response within {timeout:?}")))
}

/// A port on all addresses of the same family as `to`.
fn any_address(to: SocketAddr, port: u16) -> SocketAddr {
    SocketAddr::new(
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() },
        port,
    )
}
