//! Lists the TCP sockets of the calling thread's network namespace, and tells of those that end (sock_diag(7)).
//!
//! All namespaces share one table of connections, and a listing walks all of it. So the namespace's own sums decide first
//! whether there is anything to list.

pub mod census;
mod message;

use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use netlink_packet_core::Emitable as _;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DESTROY, SOCK_DIAG_BY_FAMILY};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use netlink_sys::{Socket, SocketAddr};
use overlay_core::diagnosis::doctor::{AcceptQueue, TcpSocket};

use self::message::Message;
pub(crate) use self::message::Row;
use crate::clock;
use crate::netlink::exchange::{Exchange, HEADER};

/// The states of a connection that is past its handshake, and that not both ends are done with.
const CONNECTED: StateFlags = StateFlags::ESTABLISHED
    .union(StateFlags::FIN_WAIT1)
    .union(StateFlags::FIN_WAIT2)
    .union(StateFlags::CLOSE_WAIT)
    .union(StateFlags::LAST_ACK)
    .union(StateFlags::CLOSING);

/// The bits of the groups `SKNLGRP_INET_TCP_DESTROY` and `SKNLGRP_INET6_TCP_DESTROY`.
const TCP_DESTROY: u32 = 0b101;

/// How many ended sockets are read at a time.
const MAX_ENDED: usize = 512;

/// The listening sockets of a namespace, and the address families in which it has other sockets.
pub struct Tables {
    /// The listening sockets.
    pub queues: Vec<AcceptQueue>,
    families: Vec<u8>,
}

impl Tables {
    /// Reads them. That costs little.
    ///
    /// # Errors
    /// The kernel lacks `CONFIG_INET_TCP_DIAG`.
    pub fn read() -> io::Result<Self> {
        let mut queues = Vec::new();
        let mut families = Vec::new();
        let sums = Sums::read();
        for (family, in_use) in [AF_INET, AF_INET6].into_iter().zip(sums.in_use) {
            let before = queues.len();
            if in_use > 0 {
                dump(family, IPPROTO_TCP, StateFlags::LISTEN, |message| queues.push(message.queue()))?;
            }
            families.extend((in_use > queues.len() - before || sums.closed > 0).then_some(family));
        }
        Ok(Self { queues, families })
    }

    /// Calls `found` with each connection that is past its handshake, and that not both ends are done with.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn connections(&self, mut found: impl FnMut(&TcpSocket)) -> io::Result<()> {
        self.families.iter().try_for_each(|family| sockets(*family, CONNECTED, &mut found))
    }
}

/// The listening sockets. That costs little.
pub(crate) fn listeners() -> io::Result<Vec<Row>> {
    let mut found = Vec::new();
    for family in [AF_INET, AF_INET6] {
        dump(family, IPPROTO_TCP, StateFlags::LISTEN, |message| found.push(message.row()))?;
    }
    Ok(found)
}

/// The listening sockets and the connections.
pub(crate) fn all() -> io::Result<Vec<Row>> {
    let mut found = listeners()?;
    let states = CONNECTED | StateFlags::SYN_SENT | StateFlags::TIME_WAIT;
    if Sums::read().total() != found.len() {
        for family in [AF_INET, AF_INET6] {
            dump(family, IPPROTO_TCP, states.clone(), |message| found.push(message.row()))?;
        }
    }
    Ok(found)
}

/// The connections that have sent their SYN, and have no answer yet.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_TCP_DIAG`.
pub(crate) fn opening() -> io::Result<Vec<TcpSocket>> {
    let mut found = Vec::new();
    for family in Tables::read()?.families {
        sockets(family, StateFlags::SYN_SENT, |socket| found.push(*socket))?;
    }
    Ok(found)
}

/// Resets the connections from these addresses, as `ss --kill` does.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn reset_from(addresses: &[IpAddr]) -> io::Result<()> {
    let mut requests = Vec::new();
    for family in Tables::read()?.families {
        let states = StateFlags::SYN_SENT | StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT;
        dump(family, IPPROTO_TCP, states, |message| {
            if addresses.contains(&message.own().ip()) {
                requests.push(request(family, IPPROTO_TCP, StateFlags::empty(), message.header.socket_id));
            }
        })?;
    }
    let exchange = Exchange::open(NETLINK_SOCK_DIAG)?;
    let outcomes = requests.iter().map(|request| exchange.command(SOCK_DESTROY, request));
    // A connection may have ended meanwhile.
    outcomes.filter(|it| !it.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)).collect()
}

/// Tells of the connections that end, as `ss --events` does. Only while it exists does their end cost the kernel anything.
pub struct Endings(Socket);

impl Endings {
    /// Subscribes. The socket stays in the calling thread's namespace.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_SOCK_DIAG)?;
        socket.bind(&SocketAddr::new(0, TCP_DESTROY))?;
        socket.set_non_blocking(true)?;
        Ok(Self(socket))
    }

    /// Calls `found` with those since the last call, and never waits. Of very many, the kernel keeps only the first.
    pub fn read(&self, mut found: impl FnMut(&TcpSocket)) {
        let mut datagram = Vec::with_capacity(1 << 12);
        let now = clock::since_boot();
        for _ in 0..MAX_ENDED {
            datagram.clear();
            match self.0.recv(&mut datagram, 0) {
                Ok(_) => {
                    let message = datagram.get(HEADER..).and_then(|body| Message::parse(body).ok());
                    message.and_then(|message| message.socket(now)).iter().for_each(&mut found);
                }
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(_) => return,
            }
        }
    }
}

/// The numbers of the namespace's TCP sockets.
pub(crate) struct Sums {
    /// Those of IPv4 and of IPv6 that listen or are connected.
    in_use: [usize; 2],
    /// Those in TIME-WAIT, and those in FIN-WAIT-2 that no program has.
    closed: usize,
}

impl Sums {
    pub(crate) fn read() -> Self {
        let value = |text: &str, name: &str| {
            let mut words = text.lines().find(|line| line.starts_with("TCP"))?.split(' ');
            words.find(|word| *word == name).and_then(|_| words.next()?.parse().ok())
        };
        let four = read("sockstat");
        let six = read("sockstat6");
        let in_use = [&four, &six].map(|text| value(text, "inuse").unwrap_or(0));
        Self { in_use, closed: value(&four, "tw").unwrap_or(0) }
    }

    pub(crate) const fn total(&self) -> usize {
        self.in_use[0] + self.in_use[1] + self.closed
    }
}

/// A kernel without IPv6 lacks some of these files.
pub(crate) fn read(name: &str) -> String {
    fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

fn sockets(family: u8, states: StateFlags, mut found: impl FnMut(&TcpSocket)) -> io::Result<()> {
    dump(family, IPPROTO_TCP, states, |message| {
        message.socket(clock::since_boot()).iter().for_each(&mut found);
    })
}

/// Calls `found` with the message about each socket of an address family in one of these states.
pub(crate) fn dump(
    family: u8,
    protocol: u8,
    states: StateFlags,
    mut found: impl FnMut(Message),
) -> io::Result<()> {
    // An id of zeros selects all sockets, in both families.
    let request = request(family, protocol, states, SocketId::new_v4());
    let mut parsed = Ok(());
    Exchange::open(NETLINK_SOCK_DIAG)?.for_each(
        SOCK_DIAG_BY_FAMILY,
        &request,
        |body| match Message::parse(body) {
            Ok(message) => found(message),
            Err(error) => parsed = Err(io::Error::other(error)),
        },
    )?;
    parsed
}

fn request(family: u8, protocol: u8, states: StateFlags, socket_id: SocketId) -> Vec<u8> {
    let extensions = ExtensionFlags::MEMINFO | ExtensionFlags::INFO;
    let request = InetRequest { family, protocol, extensions, states, socket_id };
    let mut bytes = vec![0; request.buffer_len()];
    request.emit(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use overlay_core::diagnosis::doctor::Phase;

    use super::*;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn a_connection_that_only_its_peer_keeps_has_an_age() {
        in_own_netns(async || {
            let _listener = TcpListener::bind("127.0.0.1:80").unwrap();
            drop(TcpStream::connect("127.0.0.1:80").unwrap());
            let mut ages = Vec::new();
            while ages.is_empty() {
                tokio::task::yield_now().await;
                let age = |it: &TcpSocket| (it.phase == Phase::Unclosed).then_some(it.since_heard);
                Tables::read().unwrap().connections(|it| ages.extend(age(it))).unwrap();
            }
            assert!(ages[0] < Duration::from_secs(30), "{ages:?}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_protocol_that_the_kernel_cannot_list_is_an_error_and_no_empty_list() {
        let error = dump(AF_INET, 253, StateFlags::all(), drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_connection_is_seen_from_the_accept_queue_to_its_end() {
        in_own_netns(async || {
            assert!(Tables::read().unwrap().queues.is_empty());
            let listener = TcpListener::bind("[::]:80").unwrap();
            let endings = Endings::open().unwrap();
            assert_eq!(Tables::read().unwrap().queues, [AcceptQueue { port: 80, is_full: false }]);
            let wait_for = async |is_it: fn(&TcpSocket) -> bool| loop {
                let mut all = Vec::new();
                Tables::read().unwrap().connections(|it| all.push(*it)).unwrap();
                endings.read(|it| all.push(*it));
                if let Some(socket) = all.into_iter().find(|it| it.own.port() == 80 && is_it(it)) {
                    return socket;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            };
            let mut client = TcpStream::connect("127.0.0.1:80").unwrap();
            client.write_all(b"request").unwrap();
            let queued = wait_for(|it| it.unread == 7).await;
            assert_eq!((queued.phase, queued.has_owner), (Phase::Open, false));
            assert_eq!((queued.other, queued.segments_received), (client.local_addr().unwrap(), 1));

            let (mut server, _) = listener.accept().unwrap();
            server.read_exact(&mut [0; 4]).unwrap();
            server.write_all(b"no").unwrap();
            let served = wait_for(|it| it.acked == 2).await;
            assert_eq!((served.has_owner, served.sent, served.received, served.unread), (true, 2, 7, 3));
            drop(server);
            let ended = wait_for(|it| it.phase == Phase::Ended).await;
            assert_eq!((ended.id, ended.sent), (queued.id, 2));
            let counters = crate::counters::read().unwrap().0;
            assert_eq!((counters["TcpPassiveOpens"], counters["TcpExtTCPAbortOnClose"]), (1, 1));

            for answer in ["", "yes"] {
                let mut client = TcpStream::connect("127.0.0.1:80").unwrap();
                let (mut server, _) = listener.accept().unwrap();
                server.write_all(answer.as_bytes()).unwrap();
                client.read_exact(&mut vec![0; answer.len()]).unwrap();
                client.write_all(b"?").unwrap();
                server.read_exact(&mut [0]).unwrap();
                let open = wait_for(|it| it.phase == Phase::Open).await;
                socket2::SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
                drop(server);
                let aborted = wait_for(|it| it.phase == Phase::Aborted).await;
                assert_eq!((aborted.id, aborted.sent == 0, aborted.pending), (open.id, answer.is_empty(), 0));
                assert!(aborted.since_received <= aborted.since_sent);
            }
        });
    }
}
