//! One turn of each measurement. Most time a batch of operations one by one, and take the median, which leaves out the
//! operations that another process has interrupted.
//!
//! Client and server run on the same core, and so does the whole data path, because a veth pair delivers packets on the
//! core that sent them. A wake-up of another core would cost more than the data path itself, and how often it happens
//! depends on which side happens to wait. So the results show the work that each packet causes.

use std::ffi::OsString;
use std::io::{IoSlice, IoSliceMut, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::{Arc, Barrier, OnceLock};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::socket::{MsgFlags, MultiHeaders, recvmmsg, sendmmsg, setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use nix::unistd::Pid;
use overlay_harness::Netns;
use overlay_harness::socket::{self, retry_on_eintr};
use socket2::{Domain, Socket, Type};

use crate::report::median;

/// A packet without a reply after this time counts as lost.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The payload of a small packet in bytes.
pub(crate) const SMALL: usize = 64;

/// The operations in a batch. Each batch takes a few milliseconds.
const ROUND_TRIPS: usize = 200;
const CONNECTIONS: usize = 50;
const BURSTS: usize = 25;
/// The small packets that one system call sends, and another receives.
const BURST: usize = 32;

/// A client and a server.
#[derive(Clone)]
pub(crate) struct ClientServer {
    pub(crate) client: Netns,
    pub(crate) server: Netns,
    /// The address on which the server listens. Port 0 means any free port.
    pub(crate) server_address: SocketAddr,
    /// The address to which the client connects, if it differs from the server's. Port 0 means the server's port.
    published_address: Option<SocketAddr>,
    /// The client's and the server's socket of a UDP connection. It lasts for all rounds, because the data path treats the
    /// first packets of a UDP connection like single queries.
    udp: Arc<OnceLock<[UdpSocket; 2]>>,
}

impl ClientServer {
    pub(crate) fn new(client: Netns, server: Netns, server_address: SocketAddr) -> Self {
        Self { client, server, server_address, published_address: None, udp: Arc::default() }
    }

    /// Lets the client connect to a virtual address or a published port.
    pub(crate) fn through(self, address: impl Into<SocketAddr>) -> Self {
        Self { published_address: Some(address.into()), ..self }
    }

    fn udp(&self) -> Result<&[UdpSocket; 2]> {
        if let Some(sockets) = self.udp.get() {
            return Ok(sockets);
        }
        let server = self.server.run(|| bind_udp(self.server_address))?;
        let target = self.target(server.local_addr()?);
        let client = self.client.run(|| bind_udp(unspecified_address(target)))?;
        client.connect(target)?;
        Ok(self.udp.get_or_init(|| [client, server]))
    }

    /// The address to which the client connects when the server listens on `server_address`.
    pub(crate) fn target(&self, server_address: SocketAddr) -> SocketAddr {
        match self.published_address {
            Some(address) if address.port() == 0 => SocketAddr::new(address.ip(), server_address.port()),
            published => published.unwrap_or(server_address),
        }
    }
}

/// Returns the throughput of one TCP stream in Gbit/s.
pub(crate) fn stream(ends: &ClientServer, duration: Duration) -> Result<f64> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| ends.client.run(|| send(target, duration)));
        let receiver = scope.spawn(|| receive(&listener.accept().context("no connection")?.0));
        let throughput = join(receiver);
        join(sender).and(throughput)
    })
}

fn send(target: SocketAddr, duration: Duration) -> Result<()> {
    pin_to_first_core()?;
    let mut stream = connect(target)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let chunk = vec![0x5a; 128 * 1024];
    let started = Instant::now();
    while started.elapsed() < duration {
        stream.write_all(&chunk)?;
    }
    Ok(())
}

/// Returns Gbit/s.
fn receive(mut stream: &TcpStream) -> Result<f64> {
    pin_to_first_core()?;
    let mut buffer = vec![0; 256 * 1024];
    let started = Instant::now();
    let mut bytes = 0;
    loop {
        match retry_on_eintr(stream, || stream.read(&mut buffer))? {
            0 => return Ok(bytes as f64 * 8.0 / started.elapsed().as_secs_f64() / 1e9),
            length => bytes += length,
        }
    }
}

/// Returns how many TCP connections per second the client can make one after the other. Each one is opened, carries a
/// small request and its response, and is closed.
pub(crate) fn connections(ends: &ClientServer) -> Result<f64> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    let server = || (0..CONNECTIONS).try_for_each(|_| respond(&accept(&listener)?));
    let client = || median_time(CONNECTIONS, || request(&without_delay(connect(target)?)?));
    Ok(1e6 / converse(ends, server, client)?)
}

/// Returns the time of a request and its response over one TCP connection, in microseconds.
pub(crate) fn tcp_round_trip(ends: &ClientServer) -> Result<f64> {
    tcp_round_trips(ends, ROUND_TRIPS)
}

/// Returns the time of a small request and a response of so many bytes over one TCP connection, in microseconds.
pub(crate) fn response_time(ends: &ClientServer, bytes: usize) -> Result<f64> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    let server = || {
        let (mut stream, response) = (accept(&listener)?, vec![0; bytes]);
        (0..ROUND_TRIPS).try_for_each(|_| {
            stream.read_exact(&mut [0; SMALL]).context("no request")?;
            Ok(stream.write_all(&response)?)
        })
    };
    converse(ends, server, || {
        let (mut stream, mut response) = (without_delay(connect(target)?)?, vec![0; bytes]);
        median_time(ROUND_TRIPS, || {
            stream.write_all(&[0; SMALL])?;
            stream.read_exact(&mut response).context("no response")
        })
    })
}

/// Returns what [`tcp_round_trip`] does, from a batch of this size.
pub(crate) fn tcp_round_trips(ends: &ClientServer, count: usize) -> Result<f64> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    let server = || {
        let stream = accept(&listener)?;
        (0..count).try_for_each(|_| respond(&stream))
    };
    converse(ends, server, || {
        let stream = without_delay(connect(target)?)?;
        median_time(count, || request(&stream))
    })
}

/// Returns the same as [`tcp_round_trip`] over UDP.
pub(crate) fn udp_round_trip(ends: &ClientServer) -> Result<f64> {
    let [socket, echo] = ends.udp()?;
    let server = || (0..ROUND_TRIPS).try_for_each(|_| echo_one(echo));
    converse(ends, server, || {
        median_time(ROUND_TRIPS, || {
            socket.send(&[0; SMALL])?;
            receive_one(socket).map(drop)
        })
    })
}

/// Returns how many million small UDP packets per second arrive. One thread sends and receives them in bursts, so that
/// no packet is lost and nobody has to wait.
pub(crate) fn small_packets(ends: &ClientServer) -> Result<f64> {
    let [sender, receiver] = ends.udp()?;
    ends.client.run(|| {
        pin_to_first_core()?;
        let mut outgoing = MultiHeaders::<()>::preallocate(BURST, None);
        let mut incoming = MultiHeaders::<()>::preallocate(BURST, None);
        let mut buffers = [[0; SMALL]; BURST];
        let flags = MsgFlags::empty();
        let burst = || {
            let payloads = [[IoSlice::new(&[0; SMALL])]; BURST];
            sendmmsg(sender.as_raw_fd(), &mut outgoing, &payloads, [None; BURST], [], flags)?;
            let mut slices = buffers.each_mut().map(|buffer| [IoSliceMut::new(buffer)]);
            let received = recvmmsg(receiver.as_raw_fd(), &mut incoming, &mut slices, flags, None);
            ensure!(received.context("all packets are lost")?.count() == BURST, "a packet is lost");
            Ok(())
        };
        Ok(BURST as f64 / median_time(BURSTS, burst)?)
    })
}

/// Returns the microseconds for 40 datagrams that are sent and received as one, as QUIC does it.
pub(crate) fn burst(ends: &ClientServer) -> Result<f64> {
    const DATAGRAM: usize = 1200;
    let [sender, receiver] = ends.udp()?;
    setsockopt(sender, sockopt::UdpGsoSegment, &(DATAGRAM as i32))?;
    setsockopt(receiver, sockopt::UdpGroSegment, &true)?;
    let (sent, mut buffer) = (vec![0x5a; 40 * DATAGRAM], vec![0; 1 << 16]);
    ends.client.run(|| {
        pin_to_first_core()?;
        median_time(BURSTS, || {
            let mut missing = sender.send(&sent)?;
            while missing > 0 {
                missing -= receiver.recv(&mut buffer).context("a datagram is lost")?;
            }
            Ok(())
        })
    })
}

/// 10,000 UDP connections that take turns. Each socket of the client talks to each of the server, so that they need few
/// file descriptors.
pub(crate) struct BusyConnections {
    client: Netns,
    clients: Vec<UdpSocket>,
    /// Each with the address at which the clients reach it.
    servers: Vec<(UdpSocket, SocketAddr)>,
    next: usize,
}

impl BusyConnections {
    const SOCKETS: usize = 100;
    const BATCH: usize = 500;

    /// Sends the first request of each connection.
    pub(crate) fn open(ends: &ClientServer) -> Result<Self> {
        let server = |_| {
            let socket = bind_udp(ends.server_address)?;
            let target = ends.target(socket.local_addr()?);
            Ok((socket, target))
        };
        let servers = ends.server.run(|| (0..Self::SOCKETS).map(server).collect())?;
        let any = unspecified_address(ends.server_address);
        let clients = ends.client.run(|| (0..Self::SOCKETS).map(|_| bind_udp(any)).collect())?;
        let mut connections = Self { client: ends.client.clone(), clients, servers, next: 0 };
        (0..Self::SOCKETS.pow(2)).try_for_each(|_| connections.exchange())?;
        Ok(connections)
    }

    /// Returns the time of a request and its response in microseconds. One thread does both.
    pub(crate) fn round_trip(&mut self) -> Result<f64> {
        self.client.clone().run(|| {
            pin_to_first_core()?;
            median_time(Self::BATCH, || self.exchange())
        })
    }

    fn exchange(&mut self) -> Result<()> {
        let client = &self.clients[self.next % Self::SOCKETS];
        let (server, target) = &self.servers[self.next / Self::SOCKETS % Self::SOCKETS];
        self.next += 1;
        client.send_to(&[0; SMALL], target)?;
        echo_one(server)?;
        receive_one(client).map(drop)
    }
}

/// Open TCP connections, of which a random one carries each request. One thread serves both ends.
pub(crate) struct Pool(Vec<[TcpStream; 2]>);

impl Pool {
    /// The requests that each connection has carried before any is timed.
    const FIRST_REQUESTS: usize = 8;

    pub(crate) fn open(ends: &ClientServer, connections: usize) -> Result<Self> {
        let listener = listen_on_server(ends)?;
        let target = ends.target(listener.local_addr()?);
        let open = |_| {
            let streams = [without_delay(connect(target)?)?, accept(&listener)?];
            (0..Self::FIRST_REQUESTS).try_for_each(|_| Self::exchange(&streams))?;
            Ok(streams)
        };
        ends.client.run(|| (0..connections).map(open).collect()).map(Self)
    }

    /// Returns the time of a request and its response in microseconds. So many cores work at once, each with its part of the connections.
    pub(crate) fn round_trip(&self, cores: usize) -> Result<f64> {
        let start = Barrier::new(cores);
        let on_core = |core, part: &[[TcpStream; 2]]| {
            let mut turns: Vec<_> =
                (0..ROUND_TRIPS).map(|_| &part[rand::random_range(..part.len())]).collect();
            let pinned = pin_to_core(core);
            start.wait();
            pinned.and_then(|()| median_time(ROUND_TRIPS, || turns.pop().map_or(Ok(()), Self::exchange)))
        };
        std::thread::scope(|scope| {
            let parts = self.0.chunks(self.0.len().div_ceil(cores)).enumerate();
            let threads: Vec<_> =
                parts.map(|(core, part)| scope.spawn(move || on_core(core, part))).collect();
            Ok(threads.into_iter().map(join).sum::<Result<f64>>()? / cores as f64)
        })
    }

    fn exchange(streams: &[TcpStream; 2]) -> Result<()> {
        let ([mut client, server], mut buffer) = (streams.each_ref(), [0; SMALL]);
        client.write_all(&buffer)?;
        respond(server)?;
        client.read_exact(&mut buffer).context("no response")
    }
}

/// Runs a server whose sockets exist already, and a client in its namespace. Returns the client's result.
fn converse(
    ends: &ClientServer,
    server: impl FnOnce() -> Result<()> + Send,
    client: impl FnOnce() -> Result<f64> + Send,
) -> Result<f64> {
    std::thread::scope(|scope| {
        let server = scope.spawn(|| pin_to_first_core().and_then(|()| server()));
        let result = ends.client.run(|| pin_to_first_core().and_then(|()| client()));
        let served = join(server);
        result.and_then(|value| served.map(|()| value))
    })
}

fn request(mut stream: &TcpStream) -> Result<()> {
    let mut buffer = [0; SMALL];
    stream.write_all(&buffer)?;
    stream.read_exact(&mut buffer).context("no response")
}

fn respond(mut stream: &TcpStream) -> Result<()> {
    let mut buffer = [0; SMALL];
    stream.read_exact(&mut buffer).context("no request")?;
    Ok(stream.write_all(&buffer)?)
}

fn echo_one(socket: &UdpSocket) -> Result<()> {
    socket.send_to(&[0; SMALL], receive_one(socket)?)?;
    Ok(())
}

/// Returns the sender.
fn receive_one(socket: &UdpSocket) -> Result<SocketAddr> {
    let mut buffer = [0; SMALL];
    Ok(retry_on_eintr(socket, || socket.recv_from(&mut buffer)).context("a packet is lost")?.1)
}

fn bind_udp(address: SocketAddr) -> Result<UdpSocket> {
    let socket = socket::bind_udp(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn accept(listener: &TcpListener) -> Result<TcpStream> {
    without_delay(listener.accept().context("no connection")?.0)
}

fn listen_on_server(ends: &ClientServer) -> Result<TcpListener> {
    ends.server.run(|| {
        let listener = socket::listen(ends.server_address)?;
        disable_pacing(&listener)?;
        // The timeout also applies to accept(2), see socket(7). So the server does not wait forever if the client has
        // failed.
        setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::seconds(TIMEOUT.as_secs().cast_signed()))?;
        Ok(listener)
    })
}

fn connect(target: SocketAddr) -> Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    disable_pacing(&socket)?;
    socket.connect_timeout(&target.into(), TIMEOUT).context("no connection")?;
    Ok(socket.into())
}

/// Lets the socket send as fast as the path allows, whatever the system's default is. Otherwise, the result would
/// depend on BBR's pacing timers. A socket that has connected with BBR keeps them.
fn disable_pacing(socket: &impl AsFd) -> Result<()> {
    Ok(setsockopt(socket, sockopt::TcpCongestion, &OsString::from("reno"))?)
}

/// Makes small messages leave at once, and sets a timeout for reading.
fn without_delay(stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Runs `operation` `count` times, and returns the median of its times in microseconds.
fn median_time(count: usize, mut operation: impl FnMut() -> Result<()>) -> Result<f64> {
    let timed = |_| {
        let started = Instant::now();
        operation()?;
        Ok(started.elapsed().as_nanos() as f64 / 1e3)
    };
    Ok(median(&(0..count).map(timed).collect::<Result<Vec<_>>>()?))
}

fn unspecified_address(target: SocketAddr) -> SocketAddr {
    let unspecified: std::net::IpAddr = if target.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() };
    (unspecified, 0).into()
}

pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Pins this thread to the first core.
pub(crate) fn pin_to_first_core() -> Result<()> {
    pin_to_core(0)
}

fn pin_to_core(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &cores)?)
}
