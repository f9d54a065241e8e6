//! A client of [`crate::server`]. It sends requests and compares every byte of the replies.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::model::Protocol;

use crate::netns::Netns;
use crate::server::{LAST, MAX_REQUEST_SIZE};
use crate::socket::retry_on_eintr;
use crate::traffic::{Pattern, TIMEOUT, connect_udp};
use crate::unanswered::is_unanswered;

/// How many conversations [`ask_often`] runs at the same time.
const CONCURRENCY: usize = 24;

/// A TCP connection or a connected UDP socket to an [`crate::EchoServer`]. Dropping it closes the socket.
pub struct Conversation {
    local: SocketAddr,
    target: SocketAddr,
    expected_source: ExpectedSource,
    socket: Socket,
}

/// The source address that the server must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedSource {
    /// The client's own address and port: no SNAT happens.
    Client,
    /// The address that the client connects to: the node with that address does SNAT.
    Target,
    /// This address, with any port.
    Address(IpAddr),
}

/// What a server reports in each reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerReply {
    /// The server's name.
    pub server: String,
    /// The source address and port that the server saw.
    pub seen: SocketAddr,
    /// Whether the server closes the connection after this reply.
    pub is_last: bool,
}

enum Socket {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl Conversation {
    /// Opens a conversation in the namespace of the calling thread. `timeout` limits the connect and each later read
    /// and write.
    ///
    /// # Errors
    /// The connection fails.
    pub fn open(protocol: Protocol, target: SocketAddr, timeout: Duration) -> Result<Self> {
        let (local, socket) = match protocol {
            Protocol::Tcp => {
                let stream = TcpStream::connect_timeout(&target, timeout).context("no connection")?;
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                (stream.local_addr()?, Socket::Tcp(stream))
            }
            Protocol::Udp => {
                let socket = connect_udp(target)?;
                socket.set_read_timeout(Some(timeout))?;
                (socket.local_addr()?, Socket::Udp(socket))
            }
        };
        Ok(Self { local, target, expected_source: ExpectedSource::Client, socket })
    }

    /// A conversation over a socket that the caller has connected.
    ///
    /// # Errors
    /// The socket is not connected.
    pub fn over(protocol: Protocol, socket: OwnedFd) -> Result<Self> {
        let (local, target, socket) = match protocol {
            Protocol::Tcp => {
                let stream = TcpStream::from(socket);
                (stream.local_addr()?, stream.peer_addr()?, Socket::Tcp(stream))
            }
            Protocol::Udp => {
                let socket = UdpSocket::from(socket);
                (socket.local_addr()?, socket.peer_addr()?, Socket::Udp(socket))
            }
        };
        Ok(Self { local, target, expected_source: ExpectedSource::Client, socket })
    }

    /// Sets how long each reply may take.
    ///
    /// # Errors
    /// The time is zero.
    pub fn waiting(self, timeout: Duration) -> Result<Self> {
        match &self.socket {
            Socket::Tcp(stream) => stream.set_read_timeout(Some(timeout))?,
            Socket::Udp(socket) => socket.set_read_timeout(Some(timeout))?,
        }
        Ok(self)
    }

    /// Sets the source address that the server must see. The default is [`ExpectedSource::Client`].
    #[must_use]
    pub fn expecting(self, expected_source: ExpectedSource) -> Self {
        Self { expected_source, ..self }
    }

    /// The client's address and port.
    pub(crate) const fn local(&self) -> SocketAddr {
        self.local
    }

    /// Sends a request and returns the name of the server that replied. Checks the echo, and the source address that
    /// the server saw.
    ///
    /// # Errors
    /// There is no reply, the echo is wrong, or the server saw another source address.
    pub fn ask(&mut self, request: &[u8]) -> Result<String> {
        let reply = self.exchange(request)?;
        self.check_source(reply)
    }

    fn check_source(&self, ServerReply { server, seen, .. }: ServerReply) -> Result<String> {
        let (correct, expected) = match self.expected_source {
            ExpectedSource::Client => (seen == self.local, self.local.ip()),
            ExpectedSource::Target => (seen.ip() == self.target.ip(), self.target.ip()),
            ExpectedSource::Address(address) => (seen.ip() == address, address),
        };
        ensure!(correct, "{server} saw the source {seen} instead of {expected}");
        Ok(server)
    }

    /// Sends a request and returns the reply. Checks the echo, but not the source address that the server saw.
    ///
    /// # Errors
    /// There is no reply, or the echo is wrong.
    pub fn exchange(&mut self, request: &[u8]) -> Result<ServerReply> {
        let reply = match &mut self.socket {
            Socket::Tcp(stream) => exchange_tcp(stream, request)?,
            Socket::Udp(socket) => exchange_udp(socket, request)?,
        };
        let Some(end) = reply.iter().position(|byte| *byte == b'\n') else {
            bail!("the reply has no newline")
        };
        let (head, echo) = (String::from_utf8_lossy(&reply[..end]), &reply[end + 1..]);
        let (server, seen) = head.split_once(' ').context("the reply contains no address")?;
        ensure!(echo == request, "{server}'s echo differs from the request");
        let (seen, is_last) = seen.strip_suffix(LAST).map_or((seen, false), |seen| (seen, true));
        Ok(ServerReply { server: server.to_owned(), seen: seen.parse()?, is_last })
    }
}

fn exchange_tcp(stream: &mut TcpStream, request: &[u8]) -> Result<Vec<u8>> {
    let length = u32::try_from(request.len())?.to_be_bytes();
    stream.write_all(&[&length, request].concat()).context("sending")?;
    let mut length = [0; 4];
    stream.read_exact(&mut length).context("receiving")?;
    let mut reply = vec![0; u32::from_be_bytes(length) as usize];
    ensure!(reply.len() <= 2 * MAX_REQUEST_SIZE, "a reply of {} bytes", reply.len());
    stream.read_exact(&mut reply).context("receiving")?;
    Ok(reply)
}

fn exchange_udp(socket: &UdpSocket, request: &[u8]) -> Result<Vec<u8>> {
    socket.send(request).context("sending")?;
    // The server's name and the client's address come before the echo.
    let mut reply = vec![0; request.len() + 1024];
    let length = retry_on_eintr(socket, || socket.recv(&mut reply)).context("receiving")?;
    reply.truncate(length);
    Ok(reply)
}

/// Whether a port is closed: a TCP connection does not come about within a second, or a UDP datagram gets no reply.
///
/// # Errors
/// The client cannot try, or it gets a wrong reply.
pub fn is_closed(client: &Netns, protocol: Protocol, target: SocketAddr) -> Result<bool> {
    let open = || Conversation::open(protocol, target, Duration::from_secs(1));
    is_unanswered(client.run(|| match protocol {
        Protocol::Tcp => open().map(drop),
        Protocol::Udp => open()?.exchange(b"?").map(drop),
    }))
}

/// The request with this number. Requests differ in length, which is at most `max_length` bytes, and in every 8-byte
/// word.
pub(crate) fn request(number: usize, max_length: usize) -> Vec<u8> {
    Pattern::with_seed(number as u64).bytes(1 + number * 37 % max_length)
}

/// Runs `count` conversations with a target, many of them concurrently, with two requests each. Returns the number of
/// conversations by server. The servers must see the client's own address.
///
/// # Errors
/// A conversation fails. The error contains its number and the cause.
pub fn ask_often(
    from: &Netns,
    protocol: Protocol,
    target: SocketAddr,
    count: usize,
) -> Result<BTreeMap<String, usize>> {
    ask_often_expecting(from, ExpectedSource::Client, protocol, target, count)
}

/// Does the same as [`ask_often`], but the servers must see `expected_source`.
///
/// # Errors
/// A conversation fails. The error contains its number and the cause.
pub fn ask_often_expecting(
    from: &Netns,
    expected_source: ExpectedSource,
    protocol: Protocol,
    target: SocketAddr,
    count: usize,
) -> Result<BTreeMap<String, usize>> {
    let run_share = |first: usize| -> Result<Vec<String>> {
        (first..count)
            .step_by(CONCURRENCY)
            .map(|number| {
                converse(expected_source, protocol, target, number)
                    .with_context(|| format!("conversation {number} over {protocol} with {target}"))
            })
            .collect()
    };
    // New threads inherit the namespace of the thread that starts them.
    let servers = from.run(|| {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..CONCURRENCY.min(count)).map(|first| scope.spawn(move || run_share(first))).collect();
            let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            threads.into_iter().map(join).collect::<Result<Vec<_>>>()
        })
    })?;
    let mut counts = BTreeMap::new();
    for server in servers.into_iter().flatten() {
        *counts.entry(server).or_default() += 1;
    }
    Ok(counts)
}

/// Runs one conversation. Both replies must come from the same server, which must see the same source address twice.
fn converse(
    expected_source: ExpectedSource,
    protocol: Protocol,
    target: SocketAddr,
    number: usize,
) -> Result<String> {
    /// With the server's additions, the reply still fits one overlay packet on an underlay with an MTU of 1,500 bytes.
    const MAX_LENGTH: usize = 1200;
    let mut conversation = Conversation::open(protocol, target, TIMEOUT)?.expecting(expected_source);
    let first = conversation.exchange(&request(number, MAX_LENGTH))?;
    let second = conversation.exchange(&request(number + 1, MAX_LENGTH))?;
    ensure!(first == second, "the replies differ: first {first:?}, then {second:?}");
    conversation.check_source(first)
}
