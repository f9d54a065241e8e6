//! A server that acts as a service's backend. Over TCP and UDP, it replies with its name, the client's address as it
//! sees it, and an echo of the request. [`crate::client`] is the client.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};

use crate::netns::Netns;
use crate::socket;
use crate::traffic::enlarge_receive_buffer;

/// How long a thread blocks before it checks whether the server was dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The largest request in bytes. With the server's name and the client's address, the reply still fits a UDP datagram.
pub const MAX_REQUEST_SIZE: usize = 60_000;

/// What a server adds to its last reply on a connection.
pub(crate) const LAST: &str = " last";

/// Listens on one port until it is dropped, for TCP and UDP over IPv4 and IPv6.
pub struct EchoServer {
    done: Arc<AtomicBool>,
    finishing: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl EchoServer {
    /// Starts a server in a namespace.
    ///
    /// # Errors
    /// The port is in use in the namespace.
    pub fn start(netns: &Netns, name: &str, port: u16) -> Result<Self> {
        Self::start_on(netns, name, (Ipv6Addr::UNSPECIFIED, port).into())
    }

    /// Starts a server that listens on one address only.
    ///
    /// # Errors
    /// The port is in use in the namespace.
    pub fn start_on(netns: &Netns, name: &str, address: SocketAddr) -> Result<Self> {
        let (listener, socket) = netns
            .run(|| Ok((socket::listen(address)?, socket::bind_udp(address)?)))
            .with_context(|| format!("{address} in {netns}"))?;
        enlarge_receive_buffer(&socket)?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        // SO_RCVTIMEO also limits accept(2) (socket(7)).
        let wait = TimeVal::milliseconds(i64::try_from(POLL_INTERVAL.as_millis())?);
        setsockopt(&listener, sockopt::ReceiveTimeout, &wait).context("SO_RCVTIMEO")?;
        let (done, finishing) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
        let over_tcp = {
            let (name, done, finishing) = (name.to_owned(), Arc::clone(&done), Arc::clone(&finishing));
            std::thread::spawn(move || accept(&listener, &name, &done, &finishing))
        };
        let over_udp = {
            let (name, done) = (name.to_owned(), Arc::clone(&done));
            std::thread::spawn(move || serve_datagrams(&socket, &name, &done))
        };
        Ok(Self { done, finishing, threads: vec![over_tcp, over_udp] })
    }

    /// From now on, answers one request on each TCP connection, says that it was the last, and closes the connection. Web
    /// servers do so when they are told to end.
    pub fn finish(&self) {
        self.finishing.store(true, Ordering::Relaxed);
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Builds the reply to a request: the server's name, a space, the client's address, [`LAST`] or nothing, a newline, and
/// the request.
fn reply(name: &str, from: SocketAddr, last: &str, request: &[u8]) -> Vec<u8> {
    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
    [format!("{name} {from}{last}\n").as_bytes(), request].concat()
}

fn accept(listener: &TcpListener, name: &str, done: &AtomicBool, finishing: &AtomicBool) {
    std::thread::scope(|scope| {
        while !done.load(Ordering::Relaxed) {
            if let Ok((stream, from)) = listener.accept() {
                // If a connection breaks, the client reports it.
                scope.spawn(move || serve_stream(stream, from, name, done, finishing));
            }
        }
        // A program that another test is just starting has a copy of the socket, which would go on accepting connections.
        let _ = nix::sys::socket::shutdown(listener.as_raw_fd(), nix::sys::socket::Shutdown::Both);
    });
}

fn serve_stream(
    mut stream: TcpStream,
    from: SocketAddr,
    name: &str,
    done: &AtomicBool,
    finishing: &AtomicBool,
) -> Result<()> {
    stream.set_read_timeout(Some(POLL_INTERVAL))?;
    stream.set_nodelay(true)?;
    let mut length = [0; 4];
    while !done.load(Ordering::Relaxed) && fill(&stream, &mut length, done)? {
        let size = u32::from_be_bytes(length) as usize;
        ensure!(size <= MAX_REQUEST_SIZE, "a request of {size} bytes");
        let mut request = vec![0; size];
        if !fill(&stream, &mut request, done)? {
            break;
        }
        let is_last = finishing.load(Ordering::Relaxed);
        let reply = reply(name, from, if is_last { LAST } else { "" }, &request);
        let length = u32::try_from(reply.len())?.to_be_bytes();
        stream.write_all(&[&length, &reply[..]].concat())?;
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Reads until the buffer is full. Returns false if the stream ends before, or if the server is dropped.
fn fill(mut stream: &TcpStream, buffer: &mut [u8], done: &AtomicBool) -> Result<bool> {
    let mut length = 0;
    while length < buffer.len() {
        match socket::retry_on_eintr(stream, || stream.read(&mut buffer[length..])) {
            Ok(0) => return Ok(false),
            Ok(more) => length += more,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Err(_) if done.load(Ordering::Relaxed) => return Ok(false),
            Err(_) => {}
        }
    }
    Ok(true)
}

fn serve_datagrams(socket: &UdpSocket, name: &str, done: &AtomicBool) {
    let mut buffer = vec![0; MAX_REQUEST_SIZE];
    while !done.load(Ordering::Relaxed) {
        if let Ok((length, from)) = socket.recv_from(&mut buffer) {
            // If the reply cannot be sent, the client reports the missing reply.
            let _ = socket.send_to(&reply(name, from, "", &buffer[..length]), from);
        }
    }
}
