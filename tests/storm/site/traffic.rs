//! The servers of the lab, and the probes that ask them. A server notes each message, so a packet that gets in counts even if
//! the reply is lost.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::iter::Cycle;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::{Netns, socket};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use crate::model::{Client, PORT, Probe, Protocol, Server};

/// How long a probe waits for its answer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// The ports that Linux gives to clients.
const CLIENT_PORTS: Range<u16> = 32_768..61_000;

/// With so much in each message, a connection is busy enough for direct routing.
pub(super) static BULK: [u8; 96 << 10] = [0; _];
/// The time between two messages of a session, in each direction.
pub(super) const MESSAGE_INTERVAL: Duration = Duration::from_millis(200);

/// A message is the number of its probe or session, which the server sends back. No client has this number.
const UNASKED: u64 = 0;

/// A probe with all that is needed to send it.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) probe: Probe,
    pub(crate) netns: Netns,
    /// The client's own address, if its namespace has several.
    pub(crate) source: Option<IpAddr>,
    pub(crate) destination: SocketAddr,
}

/// The latest message that a server has received from one client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) server: Server,
    pub(crate) source: SocketAddr,
    pub(crate) at: Instant,
}

/// What has become of a probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outcome {
    pub(crate) probe: Probe,
    pub(crate) arrival: Option<Arrival>,
    pub(crate) is_answered: bool,
}

/// What the servers know of a client that is still open.
#[derive(Default)]
pub(super) struct Record {
    pub(super) arrival: Option<Arrival>,
    /// Whether its UDP server also sends unasked, as in a call or a game.
    pub(super) is_two_way: bool,
    /// Whether its TCP client sends [`BULK`] behind each message.
    pub(super) is_busy: bool,
    /// When a second server has first received a message.
    pub(super) moved_at: Option<Instant>,
}

pub(super) type Records = Arc<Mutex<HashMap<u64, Record>>>;

/// Runs all servers and clients.
pub(crate) struct Traffic {
    pub(super) runtime: Runtime,
    pub(super) records: Records,
    last_number: AtomicU64,
    /// The ports that each client's next UDP sockets get. With a random one, a probe may continue the flow of an earlier probe.
    udp_ports: Mutex<BTreeMap<Client, Cycle<Range<u16>>>>,
}

/// The TCP and UDP servers of one namespace. They end when this is dropped.
pub(crate) struct Servers(#[expect(dead_code, reason = "it is only dropped")] JoinSet<io::Result<()>>);

/// A client's socket, before it connects.
pub(super) enum ClientSocket {
    Tcp(TcpSocket),
    Udp(UdpSocket),
}

impl Traffic {
    pub(crate) fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .on_thread_start(hurry)
            .enable_all()
            .build()?;
        Ok(Self {
            runtime,
            records: Records::default(),
            last_number: AtomicU64::new(UNASKED),
            udp_ports: Mutex::default(),
        })
    }

    /// Starts servers on these addresses of a namespace, or on all if there are none.
    pub(crate) fn serve(&self, netns: &Netns, server: Server, addresses: &[IpAddr]) -> Result<Servers> {
        let all = [Ipv6Addr::UNSPECIFIED.into()];
        let mut tasks = JoinSet::new();
        let _runtime = self.runtime.enter();
        for address in if addresses.is_empty() { &all } else { addresses } {
            let local = SocketAddr::new(*address, PORT);
            let (tcp, udp) = netns.run(|| Ok((socket::listen(local)?, socket::bind_udp(local)?)))?;
            tcp.set_nonblocking(true)?;
            udp.set_nonblocking(true)?;
            tasks.spawn(serve_tcp(TcpListener::from_std(tcp)?, server, self.records.clone()));
            tasks.spawn(serve_udp(UdpSocket::from_std(udp)?, server, self.records.clone()));
        }
        Ok(Servers(tasks))
    }

    /// Sends all probes at once, each from a new socket. It leaves out those whose namespace is gone.
    pub(crate) fn sweep(&self, routes: &[Route]) -> Vec<Outcome> {
        let mut probes = JoinSet::new();
        for routes in routes.chunk_by(|one, next| one.netns == next.netns) {
            for (route, socket) in routes.iter().zip(self.open_sockets(routes).unwrap_or_default()) {
                let (number, probe, destination) =
                    (self.register(Record::default()), route.probe, route.destination);
                let answered = timeout_in_runtime(ask(socket, destination, number));
                probes.spawn_on(async move { (number, probe, answered.await) }, self.runtime.handle());
            }
        }
        let conclude = |(number, probe, is_answered)| {
            let arrival = self.records.lock().remove(&number).and_then(|record| record.arrival);
            Outcome { probe, arrival, is_answered }
        };
        self.runtime.block_on(probes.join_all()).into_iter().map(conclude).collect()
    }

    /// Returns the number of a new client.
    pub(super) fn register(&self, record: Record) -> u64 {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        self.records.lock().insert(number, record);
        number
    }

    /// Opens a socket for each of the routes, which must begin in the same namespace.
    pub(super) fn open_sockets(&self, routes: &[Route]) -> Result<Vec<ClientSocket>> {
        routes[0].netns.run(|| {
            let _runtime = self.runtime.enter();
            let mut udp_ports = self.udp_ports.lock();
            let open = |route: &Route| {
                open_socket(
                    route,
                    udp_ports.entry(route.probe.client).or_insert_with(|| CLIENT_PORTS.cycle()),
                )
            };
            Ok(routes.iter().map(open).collect::<io::Result<_>>()?)
        })
    }
}

/// Gives this thread, and the programs that it starts, a higher priority than the agents' nice value of -10. While all five load
/// programs, a server of normal priority would stall its sessions.
pub(super) fn hurry() {
    _ = rustix::process::nice(-15);
}

fn open_socket(route: &Route, udp_ports: impl Iterator<Item = u16>) -> io::Result<ClientSocket> {
    let is_ipv6 = route.destination.is_ipv6();
    let any = if is_ipv6 { IpAddr::from([0; 16]) } else { IpAddr::from([0; 4]) };
    let local = SocketAddr::new(route.source.unwrap_or(any), 0);
    if route.probe.protocol == Protocol::Udp {
        let mut sockets = udp_ports.map(|port| std::net::UdpSocket::bind((local.ip(), port)));
        let is_free =
            |bound: &io::Result<_>| !bound.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::AddrInUse);
        let socket = sockets.find(is_free).ok_or(io::ErrorKind::AddrInUse)??;
        socket.set_nonblocking(true)?;
        return UdpSocket::from_std(socket).map(ClientSocket::Udp);
    }
    let socket = if is_ipv6 { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
    if route.source.is_some() {
        socket.bind(local)?;
    }
    Ok(ClientSocket::Tcp(socket))
}

/// Whether a request succeeds in time. The timer starts when the runtime first polls this.
async fn timeout_in_runtime(request: impl Future<Output = io::Result<()>>) -> bool {
    matches!(timeout(PROBE_TIMEOUT, request).await, Ok(Ok(())))
}

async fn ask(socket: ClientSocket, destination: SocketAddr, number: u64) -> io::Result<()> {
    match socket {
        ClientSocket::Tcp(socket) => {
            let mut stream = socket.connect(destination).await?;
            stream.write_u64(number).await?;
            stream.read_u64().await.map(drop)
        }
        ClientSocket::Udp(socket) => {
            socket.connect(destination).await?;
            socket.send(&number.to_be_bytes()).await?;
            while receive(&socket).await? != number {}
            Ok(())
        }
    }
}

pub(super) async fn receive(socket: &UdpSocket) -> io::Result<u64> {
    let mut message = [0; 8];
    socket.recv(&mut message).await?;
    Ok(u64::from_be_bytes(message))
}

fn note(records: &Records, number: u64, server: Server, source: SocketAddr) {
    if let Some(record) = records.lock().get_mut(&number) {
        if record.arrival.is_some_and(|former| former.server != server) {
            record.moved_at.get_or_insert_with(Instant::now);
        }
        record.arrival = Some(Arrival { server, source, at: Instant::now() });
    }
}

async fn serve_tcp(listener: TcpListener, server: Server, records: Records) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (stream, source) = listener.accept().await?;
        while connections.try_join_next().is_some() {}
        connections.spawn(echo(stream, source, server, records.clone()));
    }
}

async fn echo(mut stream: TcpStream, source: SocketAddr, server: Server, records: Records) -> io::Result<()> {
    // A probe whose end was lost must not keep its socket for ever.
    let mut number = timeout(10 * PROBE_TIMEOUT, stream.read_u64()).await??;
    loop {
        note(&records, number, server, source);
        if records.lock().get(&number).is_some_and(|record| record.is_busy) {
            stream.read_exact(&mut vec![0; BULK.len()]).await?;
        }
        stream.write_u64(number).await?;
        number = loop {
            match timeout(10 * PROBE_TIMEOUT, stream.readable()).await {
                Err(_) if records.lock().contains_key(&number) => {}
                ready => break ready.map(|_| stream.read_u64())?.await?,
            }
        };
    }
}

async fn serve_udp(socket: UdpSocket, server: Server, records: Records) -> io::Result<()> {
    let (mut message, mut ticks) = ([0; 8], interval(MESSAGE_INTERVAL));
    let started = Instant::now();
    loop {
        // Sending fails while the container has no interface, and the next message tries again.
        tokio::select! {
            received = socket.recv_from(&mut message) => {
                // A health check sends an empty datagram.
                if let (8, source) = received? {
                    note(&records, u64::from_be_bytes(message), server, source);
                    socket.try_send_to(&message, source).ok();
                }
            }
            _ = ticks.tick() => {
                let records = records.lock();
                let arrivals = records.values().filter(|record| record.is_two_way).filter_map(|record| record.arrival);
                // After a reboot, a server knows no clients. If it sent first, it would open streams of its own.
                for arrival in arrivals.filter(|arrival| arrival.server == server && arrival.at > started) {
                    socket.try_send_to(&UNASKED.to_be_bytes(), arrival.source).ok();
                }
            }
        }
    }
}
