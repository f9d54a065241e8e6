//! A server that acts as a service's backend. Over TCP and UDP, it replies with its name, the client's address as it
//! sees it, and an echo of the request. [`crate::client`] is the client.

use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{Shutdown, shutdown};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::oneshot;

use crate::netns::Netns;
use crate::socket;
use crate::traffic::enlarge_receive_buffer;

/// The largest request in bytes. With the server's name and the client's address, the reply still fits a UDP datagram.
pub const MAX_REQUEST_SIZE: usize = 60_000;

/// What a server adds to its last reply on a connection.
pub(crate) const LAST: &str = " last";

/// Listens on one port until it is dropped, for TCP and UDP over IPv4 and IPv6. One thread serves all clients.
pub struct EchoServer {
    replies: Arc<Replies>,
    /// The thread ends when the sender is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

/// What the replies depend on.
struct Replies {
    name: String,
    finishing: AtomicBool,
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
        listener.set_nonblocking(true)?;
        socket.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let (listener, socket) = {
            let _inside = runtime.enter();
            (TcpListener::from_std(listener)?, UdpSocket::from_std(socket)?)
        };
        let replies = Arc::new(Replies { name: name.to_owned(), finishing: AtomicBool::new(false) });
        runtime.spawn(serve_datagrams(socket, Arc::clone(&replies)));
        let ((stop, stopped), for_streams) = (oneshot::channel(), Arc::clone(&replies));
        let thread = std::thread::spawn(move || runtime.block_on(accept(listener, for_streams, stopped)));
        Ok(Self { replies, running: Some((stop, thread)) })
    }

    /// From now on, answers one request on each TCP connection, says that it was the last, and closes the connection. Web
    /// servers do so when they are told to end.
    pub fn finish(&self) {
        self.replies.finishing.store(true, Ordering::Relaxed);
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Replies {
    /// Builds the reply to a request: the server's name, a space, the client's address, [`LAST`] or nothing, a newline, and
    /// the request.
    fn to(&self, from: SocketAddr, last: &str, request: &[u8]) -> Vec<u8> {
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        [format!("{} {from}{last}\n", self.name).as_bytes(), request].concat()
    }
}

async fn accept(listener: TcpListener, replies: Arc<Replies>, mut stopped: oneshot::Receiver<()>) {
    loop {
        tokio::select! {
            _ = &mut stopped => break,
            accepted = listener.accept() => if let Ok((stream, from)) = accepted {
                // If a connection breaks, the client reports it.
                tokio::spawn(serve_stream(stream, from, Arc::clone(&replies)));
            },
        }
    }
    // A program that another test is just starting has a copy of the socket, which would go on accepting connections.
    let _ = shutdown(listener.as_raw_fd(), Shutdown::Both);
}

async fn serve_stream(stream: TcpStream, from: SocketAddr, replies: Arc<Replies>) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let size = stream.read_u32().await? as usize;
        ensure!(size <= MAX_REQUEST_SIZE, "a request of {size} bytes");
        let mut request = vec![0; size];
        stream.read_exact(&mut request).await?;
        let is_last = replies.finishing.load(Ordering::Relaxed);
        let reply = replies.to(from, if is_last { LAST } else { "" }, &request);
        let length = u32::try_from(reply.len())?.to_be_bytes();
        stream.write_all(&[&length, &reply[..]].concat()).await?;
        if is_last {
            return Ok(());
        }
    }
}

async fn serve_datagrams(socket: UdpSocket, replies: Arc<Replies>) {
    let mut buffer = vec![0; MAX_REQUEST_SIZE];
    loop {
        if let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            // If the reply cannot be sent, the client reports the missing reply.
            let _ = socket.send_to(&replies.to(from, "", &buffer[..length]), from).await;
        }
    }
}
