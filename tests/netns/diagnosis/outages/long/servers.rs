//! The programs that run in the site: sound ones, and such as fail after the handshake.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::Netns;
use overlay_harness::socket::{self, is_readable_by};
use socket2::SockRef;

use crate::diagnosis::outages::site::{Running, echo};
use crate::services::mesh::TARGET_PORT;

/// The size of a download in bytes.
pub(super) const FILE_SIZE: usize = 200_000;
/// A part of the names that [`Program::BrokenResolver`] fails to find, and of those that do not exist.
pub(super) const BROKEN: &str = "partner";
pub(super) const UNKNOWN: &str = "unknown";

/// The response codes of DNS (RFC 1035, section 4.1.1).
const NO_ERROR: u8 = 0;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

#[derive(Clone, Copy)]
pub(super) enum Program {
    Echo,
    /// Answers a short request with [`FILE_SIZE`] bytes.
    Files,
    /// Knows all names but those with [`UNKNOWN`], and has no addresses for them.
    Resolver,
    /// Answers SERVFAIL for the names with [`BROKEN`].
    BrokenResolver,
    /// Reads requests, and never answers.
    Mute,
    /// Accepts connections, and never reads.
    Deaf,
    /// Listens and never accepts, as a stopped process does.
    Frozen,
    /// Resets each connection when its request has come.
    Crashing,
    /// Has no socket.
    Dead,
}

impl Program {
    /// Starts the program. A resolver takes port 53, and the others the services' target port.
    pub(super) fn start(self, netns: &Netns) -> Result<Running> {
        match self {
            Self::Echo => echo(netns),
            Self::Files => serve_tcp(netns, TARGET_PORT, send_file),
            Self::Resolver => resolve(netns, NO_ERROR),
            Self::BrokenResolver => resolve(netns, SERVFAIL),
            Self::Mute => {
                serve_tcp(netns, TARGET_PORT, |mut stream| io::copy(&mut stream, &mut io::sink()).map(drop))
            }
            Self::Deaf => {
                let listener = netns.run(|| socket::listen((Ipv4Addr::UNSPECIFIED, TARGET_PORT)))?;
                let mut accepted = Vec::new();
                Ok(when_readable(listener, move |listener| listener.accept().map(|new| accepted.push(new))))
            }
            Self::Frozen => {
                let listener = netns.run(|| socket::listen((Ipv4Addr::UNSPECIFIED, TARGET_PORT)))?;
                // The backlog of most servers today. The kernel completes so many handshakes without the program.
                SockRef::from(&listener).listen(4096)?;
                Ok(Box::new(listener))
            }
            Self::Crashing => serve_tcp(netns, TARGET_PORT, |mut stream| {
                stream.read_exact(&mut [0])?;
                SockRef::from(&stream).set_linger(Some(Duration::ZERO))
            }),
            Self::Dead => Ok(Box::new(())),
        }
    }

    pub(super) fn port(self) -> u16 {
        if matches!(self, Self::Resolver | Self::BrokenResolver) { 53 } else { TARGET_PORT }
    }
}

pub(super) fn send_file(mut stream: TcpStream) -> io::Result<()> {
    stream.read_exact(&mut [0])?;
    stream.write_all(&vec![7; FILE_SIZE])
}

/// Serves each connection on a thread of its own. If that fails, the client reports it.
pub(super) fn serve_tcp(netns: &Netns, port: u16, serve: fn(TcpStream) -> io::Result<()>) -> Result<Running> {
    let listener = netns.run(|| socket::listen((Ipv4Addr::UNSPECIFIED, port)))?;
    Ok(when_readable(listener, move |listener| {
        let (stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(Duration::from_mins(1)))?;
        thread::spawn(move || serve(stream));
        Ok(())
    }))
}

/// Sends each query back as a response. `code` is that for the names with [`BROKEN`].
fn resolve(netns: &Netns, code: u8) -> Result<Running> {
    let socket = netns.run(|| socket::bind_udp((Ipv4Addr::UNSPECIFIED, 53)))?;
    Ok(when_readable(socket, move |socket| {
        let mut message = [0; 1500];
        let (length, client) = socket.recv_from(&mut message)?;
        let code = match String::from_utf8_lossy(&message[..length]) {
            query if query.contains(BROKEN) => code,
            query if query.contains(UNKNOWN) => NXDOMAIN,
            _ => NO_ERROR,
        };
        // The flags for a response, and for a server that offers recursion.
        message[2] |= 0x80;
        message[3] = 0x80 | code;
        socket.send_to(&message[..length], client).map(drop)
    }))
}

/// Calls `handle` whenever the socket is readable, until the result is dropped.
fn when_readable<S: AsFd + Send + 'static>(
    socket: S,
    mut handle: impl FnMut(&S) -> io::Result<()> + Send + 'static,
) -> Running {
    let is_over = Arc::new(AtomicBool::new(false));
    let must_end = Arc::clone(&is_over);
    let thread = thread::spawn(move || {
        while !must_end.load(Ordering::Relaxed) {
            let deadline = Instant::now() + Duration::from_millis(100);
            if is_readable_by(&socket, Some(deadline)).unwrap_or(false) {
                // If a request fails, its client reports it.
                drop(handle(&socket));
            }
        }
    });
    Box::new(ServerThread { is_over, thread: Some(thread) })
}

struct ServerThread {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
