//! What the checks of a backend read about its sockets, in the calling thread's network namespace.

use std::io::{self, BufRead as _};

use netlink_packet_sock_diag::{TCP_CLOSE_WAIT, TCP_ESTABLISHED, TCP_LISTEN};
use overlay_api::model::{Ports, Protocol};
use overlay_core::services::health::{AcceptQueue, UdpSockets};

use crate::ports::{all_sockets, open_table};

/// The protocols of the packet sockets that get datagrams: `ETH_P_ALL`, `ETH_P_IP` and `ETH_P_IPV6`.
const IP_FRAMES: [&str; 3] = ["0003", "0800", "86dd"];

/// The connections to a TCP port that no program has accepted yet.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn accept_queue(port: u16) -> io::Result<AcceptQueue> {
    let mut queue = AcceptQueue::default();
    for socket in all_sockets(Protocol::Tcp)? {
        match socket.state {
            _ if socket.port != port => {}
            TCP_LISTEN => queue.length += socket.queued,
            // A connection gets its inode when it is accepted.
            TCP_ESTABLISHED | TCP_CLOSE_WAIT if socket.inode == 0 => queue.clients.extend([socket.other]),
            _ => {}
        }
    }
    Ok(queue)
}

/// The sockets that get datagrams.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn udp_sockets() -> io::Result<UdpSockets> {
    let mut found = UdpSockets { refusals: udp_refusals()?, ..UdpSockets::default() };
    for socket in all_sockets(Protocol::Udp)? {
        let sockets =
            if socket.state == TCP_ESTABLISHED { &mut found.connected } else { &mut found.unconnected };
        sockets.extend([(socket.address, socket.port)]);
    }
    found.has_raw_socket = has_raw_sockets(Ports::UDP)?.contains(&true) || has_packet_socket()?;
    Ok(found)
}

/// Whether a program reads IP packets past the kernel's network stack.
pub(crate) fn has_packet_socket() -> io::Result<bool> {
    let mut found = false;
    read_tables(&["packet"], |fields| {
        found |= fields.get(3).is_some_and(|protocol| IP_FRAMES.contains(protocol));
    })?;
    Ok(found)
}

/// Whether a program has a raw socket for this IP protocol: over IPv4, and over IPv6.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn has_raw_sockets(protocol: u8) -> io::Result<[bool; 2]> {
    // The number of the protocol stands in the place of the local port.
    let port = format!(":{protocol:04X}");
    let mut found = [false; 2];
    for (name, has_one) in ["raw", "raw6"].into_iter().zip(&mut found) {
        read_tables(&[name], |fields| *has_one |= fields.get(1).is_some_and(|local| local.ends_with(&port)))?;
    }
    Ok(found)
}

/// How many datagrams have come for ports without a socket.
///
/// # Errors
/// The kernel's counters cannot be read.
pub fn udp_refusals() -> io::Result<u64> {
    let mut sum = 0;
    read_tables(&["snmp", "snmp6"], |fields| {
        if let ["Udp:", _, count, ..] | ["Udp6NoPorts", count] = fields {
            // The first of the two lines for IPv4 names the counters.
            sum += count.parse::<u64>().unwrap_or_default();
        }
    })?;
    Ok(sum)
}

/// Calls `take` with the fields of each line of these files in `/proc/net`.
fn read_tables(names: &[&str], mut take: impl FnMut(&[&str])) -> io::Result<()> {
    for name in names {
        let Some(table) = open_table(name)? else { continue };
        for line in table.lines() {
            take(&line?.split_whitespace().collect::<Vec<_>>());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use socket2::{Domain, Protocol, Socket, Type};

    use super::*;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn a_connection_is_in_the_queue_until_it_is_accepted() {
        in_own_netns(async || {
            let listener = TcpListener::bind("[::]:80").unwrap();
            let [_first, second] = ["127.0.0.1:80", "[::1]:80"].map(|to| TcpStream::connect(to).unwrap());
            while accept_queue(80).unwrap().length < 2 {
                tokio::task::yield_now().await;
            }
            let _accepted = listener.accept().unwrap();
            let clients = [second.local_addr().unwrap()].into();
            assert_eq!(accept_queue(80).unwrap(), AcceptQueue { length: 1, clients });
            assert_eq!(accept_queue(81).unwrap(), AcceptQueue::default());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn sockets_and_refusals_of_both_families_are_found() {
        in_own_netns(async || {
            let server = UdpSocket::bind("[::]:53").unwrap();
            let client = UdpSocket::bind("127.0.0.1:54").unwrap();
            client.connect("127.0.0.1:53").unwrap();
            for to in ["[::1]:9", "[::ffff:127.0.0.1]:9"] {
                server.send_to(b"", to).unwrap();
            }
            while udp_refusals().unwrap() < 2 {
                tokio::task::yield_now().await;
            }
            let [unconnected, connected] = [&server, &client].map(|socket| {
                let address = socket.local_addr().unwrap();
                [(address.ip(), address.port())].into()
            });
            let expected = UdpSockets { unconnected, connected, has_raw_socket: false, refusals: 2 };
            assert_eq!(udp_sockets().unwrap(), expected);
            let _raw = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).unwrap();
            assert!(udp_sockets().unwrap().has_raw_socket);
        });
    }
}
