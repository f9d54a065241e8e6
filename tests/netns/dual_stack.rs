//! Sockets that serve both families.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use overlay_harness::{Netns, socket};
use socket2::{Domain, Socket, Type};

/// The address as such a socket takes it.
pub(crate) fn mapped(address: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(if let IpAddr::V4(v4) = address { v4.to_ipv6_mapped().into() } else { address }, port)
}

/// Binds a UDP socket that waits this long for each datagram.
pub(crate) fn bind(netns: &Netns, port: u16, wait: Duration) -> Result<UdpSocket> {
    let socket = netns.run(|| socket::bind_udp((Ipv6Addr::UNSPECIFIED, port)))?;
    socket.set_read_timeout(Some(wait))?;
    Ok(socket)
}

/// Opens a TCP connection from a chosen port.
pub(crate) fn connect_from(netns: &Netns, port: u16, to: SocketAddr, wait: Duration) -> Result<Socket> {
    netns.run(|| {
        let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
        socket.connect_timeout(&to.into(), wait)?;
        Ok(socket)
    })
}
