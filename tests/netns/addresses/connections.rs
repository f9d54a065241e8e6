//! Connections that stay idle while something happens, and what has become of them afterwards.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::socket::{self, is_readable_by};
use overlay_harness::{ExternalNetwork, Netns, eventually};

use crate::steps::TIMEOUT;

/// What the program sees that has opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    GoesOn,
    IsReset,
}

/// Both ends of a connection. Neither blocks.
pub(super) struct Connection {
    name: String,
    pub(super) protocol: Protocol,
    /// Whether the client asks and the server answers. Otherwise the client only listens.
    pub(super) asks: bool,
    pub(super) client: File,
    pub(super) server: File,
}

impl Connection {
    /// One of each kind from a container to the machine outside.
    pub(super) fn all_to_partner(from: &Netns, external: &ExternalNetwork) -> Result<Vec<Self>> {
        let open = |(protocol, ipv6, asks)| {
            Ok(Self { asks, ..Self::to_server(protocol, from, external.client(), external.address(ipv6))? })
        };
        kinds().map(open).collect()
    }

    /// One to a free port of a server.
    pub(super) fn to_server(protocol: Protocol, from: &Netns, server: &Netns, ip: IpAddr) -> Result<Self> {
        Self::open(protocol, from, (ip, 0).into(), server)
    }

    /// One that the server accepts at the port of `target`. With port 0, it chooses one.
    pub(super) fn open(protocol: Protocol, from: &Netns, target: SocketAddr, server: &Netns) -> Result<Self> {
        let [client, server] = match protocol {
            Protocol::Tcp => open_tcp(from, target, server),
            Protocol::Udp => open_udp(from, target, server),
        }
        .with_context(|| format!("opening {protocol} from {from} to {target}"))?;
        let name = format!("{protocol} from {from} to {target}");
        Ok(Self { name, protocol, asks: false, client: client.into(), server: server.into() })
    }

    /// Sends a byte, and looks what has arrived since the last call.
    fn poll(&mut self) -> Option<Fate> {
        let is_asked = self.server.read(&mut [0; 4096]).is_ok();
        let sent = if self.asks { self.client.write_all(b"?") } else { Ok(()) };
        if is_asked || !self.asks {
            // The server's errors do not tell the client anything.
            drop(self.server.write_all(b"!"));
        }
        match sent.and_then(|()| self.client.read(&mut [0; 4096])) {
            Ok(1..) => Some(Fate::GoesOn),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            _ => Some(Fate::IsReset),
        }
    }
}

/// Each protocol, for IPv4 and IPv6, with a client that listens and with one that asks.
pub(super) fn kinds() -> impl Iterator<Item = (Protocol, bool, bool)> {
    let families = [Protocol::Tcp, Protocol::Udp].into_iter().flat_map(|it| [(it, false), (it, true)]);
    families.flat_map(|(protocol, ipv6)| [(protocol, ipv6, false), (protocol, ipv6, true)])
}

/// Waits until all connections show this fate. Data may still arrive before a reset.
pub(super) fn expect(connections: &mut [Connection], expected: Fate) -> Result<()> {
    let mut waiting = Vec::from_iter(connections.iter_mut().map(|connection| (connection, None)));
    for (connection, _) in &mut waiting {
        // What an earlier call has left proves nothing.
        while expected == Fate::GoesOn
            && connection.client.read(&mut [0; 4096]).is_ok_and(|length| length > 0)
        {}
    }
    eventually(&format!("each connection shows {expected:?}"), 2 * TIMEOUT, || {
        for (connection, seen) in &mut waiting {
            *seen = connection.poll().or(*seen);
        }
        waiting.retain(|(_, seen)| *seen != Some(expected));
        let describe =
            |(it, seen): &(&mut Connection, _)| format!("{} (asks: {}): {seen:?}", it.name, it.asks);
        ensure!(waiting.is_empty(), "{}", Vec::from_iter(waiting.iter().map(describe)).join("\n"));
        Ok(())
    })
}

/// Waits until the clients of all connections have learned that these have ended, while neither end sends anything.
#[cfg(feature = "long")]
pub(super) fn expect_told(connections: &mut [Connection]) -> Result<()> {
    let mut waiting = Vec::from_iter(connections.iter_mut());
    eventually("each client is told that its connection has ended", 2 * TIMEOUT, || {
        waiting.retain_mut(|connection| match connection.client.read(&mut [0; 4096]) {
            Ok(length) => length > 0,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        });
        ensure!(waiting.is_empty(), "{:#?}", Vec::from_iter(waiting.iter().map(|it| &it.name)));
        Ok(())
    })
}

fn open_tcp(from: &Netns, target: SocketAddr, server: &Netns) -> Result<[OwnedFd; 2]> {
    let listener = server.run(|| socket::listen((Ipv6Addr::UNSPECIFIED, target.port())))?;
    let target = SocketAddr::new(target.ip(), listener.local_addr()?.port());
    let connect = || from.run(|| Ok(TcpStream::connect_timeout(&target, TIMEOUT)?));
    let client = eventually("the port is open", TIMEOUT, connect)?;
    ensure!(is_readable_by(&listener, Some(Instant::now() + TIMEOUT))?, "another server has it");
    let (server, _) = listener.accept()?;
    client.set_nonblocking(true)?;
    server.set_nonblocking(true)?;
    Ok([client.into(), server.into()])
}

fn open_udp(from: &Netns, target: SocketAddr, server: &Netns) -> Result<[OwnedFd; 2]> {
    let server = server.run(|| socket::bind_udp((Ipv6Addr::UNSPECIFIED, target.port())))?;
    let client = from.run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
    client.connect((target.ip(), server.local_addr()?.port()))?;
    client.set_nonblocking(true)?;
    server.set_nonblocking(true)?;
    let (_, source) = eventually("a datagram arrives", TIMEOUT, || {
        client.send(b"?")?;
        Ok(server.recv_from(&mut [0])?)
    })?;
    server.connect(source)?;
    Ok([client.into(), server.into()])
}
