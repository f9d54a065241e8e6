//! Connects the node's state machine with sockets, TLS and the clock. One task owns the state machine, so nothing needs
//! a lock. The driver decides nothing about facts or members.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlayd_kernel::process::alarm::Alarm;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::config::{GossipConfig, GossipPeer};
use super::exchange::{self, EXCHANGE_TIMEOUT, NodeHandle};
use super::hearsay::MemberIdentity;
use super::keys::Keys;
use super::node::{Command, Input, Node, Output};
use super::seal::{Freshness, MAX_DATAGRAM};
use super::server::ExchangeServer;
use super::snapshot::Snapshot;
use crate::identity::{Credentials, peer_node, server_name};
use crate::listen;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the UDP socket's receive buffer, in bytes. It holds a burst of about 1,000 datagrams.
const RECEIVE_BUFFER: usize = 4 << 20;
/// How many free TCP ports are tried for port 0 until the UDP port with the same number is free, too.
const MAX_PORT_TRIES: usize = 16;

/// The task that owns the node's state.
pub(super) struct Driver {
    node: Node,
    udp: UdpSocket,
    credentials: Arc<Credentials>,
    peers: watch::Receiver<Vec<GossipPeer>>,
    keys: watch::Receiver<Keys>,
    commands: mpsc::UnboundedReceiver<Command>,
    /// Sends commands to this task itself. Exchanges use it.
    handle: NodeHandle,
    snapshot: watch::Sender<Arc<Snapshot>>,
    /// The exchanges that this node started and that are running.
    exchanges: JoinSet<anyhow::Result<()>>,
    /// The peer of each of these exchanges.
    exchange_peers: HashMap<task::Id, NodeId>,
    started: Instant,
    starts_silent: bool,
}

impl Driver {
    /// Opens the sockets. Returns the driver, the listener for exchanges, the address of both sockets, and the
    /// snapshots.
    pub(super) async fn listen(
        config: GossipConfig,
        peers: watch::Receiver<Vec<GossipPeer>>,
        commands: mpsc::UnboundedReceiver<Command>,
        to_self: mpsc::WeakUnboundedSender<Command>,
    ) -> anyhow::Result<(Self, TcpListener, SocketAddr, watch::Receiver<Arc<Snapshot>>)> {
        let (tcp, udp, addr) = bind(config.bind)?;
        let mut advertise = config.advertise;
        if advertise.port() == 0 {
            advertise.set_port(addr.port());
        }
        let me = MemberIdentity::new(config.me, advertise, config.generation);
        let mut keys = config.keys;
        let mut node = Node::new(&me, keys.borrow_and_update().clone(), config.signer, rand::random());
        node.set_freshness(Freshness { unix_ms: overlayd_kernel::clock::unix_ms, random: kernel_random });
        let (snapshot, snapshots) = watch::channel(node.snapshot());
        let driver = Self {
            node,
            udp,
            credentials: config.credentials,
            peers,
            keys,
            commands,
            handle: NodeHandle::new(to_self),
            snapshot,
            exchanges: JoinSet::new(),
            exchange_peers: HashMap::new(),
            started: Instant::now(),
            starts_silent: config.starts_silent,
        };
        Ok((driver, tcp, addr, snapshots))
    }

    /// Runs until the [`Gossip`](super::Gossip) handle is dropped. Running exchanges are aborted then.
    pub(super) async fn run(self, tcp: TcpListener) {
        let server =
            ExchangeServer::new(Arc::clone(&self.credentials), self.handle.clone(), self.peers.clone());
        tokio::select! {
            () = self.run_node() => {}
            () = server.run(tcp) => {}
        }
    }

    async fn run_node(mut self) {
        let mut announcement = None;
        if self.starts_silent {
            announcement = self.first_announcement().await;
            if announcement.is_none() {
                return;
            }
            self.started = Instant::now();
        }
        let peers = self.peers.borrow_and_update().clone();
        for input in std::iter::once(Input::Peers(peers)).chain(announcement) {
            self.handle(input).await;
        }
        // One byte more than the limit, so that the node can tell a datagram that is too long.
        let mut buffer = vec![0; MAX_DATAGRAM + 1];
        let mut alarm = Alarm::default();
        let mut peers_open = true;
        let mut keys_open = true;
        loop {
            let wake = self.node.next_wake().map(|at| self.started + at);
            let input = tokio::select! {
                command = self.commands.recv() => match command {
                    Some(Command::Input(input)) => input,
                    Some(Command::Ping(node, since, reply)) => {
                        let was_heard = self.node.heard_at(node).is_some_and(|at| self.started + at >= since);
                        if reply.send(was_heard).is_err() || was_heard {
                            continue;
                        }
                        Input::Ping(node)
                    }
                    Some(Command::Exchange(request)) => {
                        let outputs = self.node.handle_exchange(request, self.started.elapsed());
                        self.execute(outputs).await;
                        continue;
                    }
                    None => return,
                },
                received = self.udp.recv_from(&mut buffer) => match received {
                    Ok((length, from)) => Input::Datagram(buffer[..length].to_vec(), from),
                    Err(error) => {
                        tracing::debug!(%error, "cannot receive a datagram");
                        continue;
                    }
                },
                changed = self.peers.changed(), if peers_open => {
                    peers_open = changed.is_ok();
                    Input::Peers(self.peers.borrow_and_update().clone())
                }
                changed = self.keys.changed(), if keys_open => {
                    keys_open = changed.is_ok();
                    Input::Keys(self.keys.borrow_and_update().clone())
                }
                Some(ended) = self.exchanges.join_next_with_id() => match self.exchange_ended(ended) {
                    Some(input) => input,
                    None => continue,
                },
                () = sleep_until(&mut alarm, wake) => Input::Wake,
            };
            self.handle(input).await;
        }
    }

    /// Waits for the first announcement. `None` if the handle is dropped before. Other commands are ignored, since no
    /// other node could hear of them yet.
    async fn first_announcement(&mut self) -> Option<Input> {
        loop {
            if let Command::Input(input @ Input::Announce(..)) = self.commands.recv().await? {
                return Some(input);
            }
        }
    }

    async fn handle(&mut self, input: Input) {
        let outputs = self.node.handle(input, self.started.elapsed());
        self.execute(outputs).await;
    }

    async fn execute(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send { to, datagram } => {
                    if let Err(error) = self.udp.send_to(&datagram, to).await {
                        tracing::debug!(%error, %to, "cannot send a datagram");
                    }
                }
                Output::StartExchange(peer) => self.start_exchange(peer),
                Output::Publish(snapshot) => {
                    self.snapshot.send_replace(snapshot);
                }
            }
        }
    }

    fn start_exchange(&mut self, peer: GossipPeer) {
        let credentials = Arc::clone(&self.credentials);
        let handle = self.handle.clone();
        let node = peer.node;
        let exchange =
            async move { timeout(EXCHANGE_TIMEOUT, initiate(&credentials, &peer, &handle)).await? };
        let task = self.exchanges.spawn(exchange);
        self.exchange_peers.insert(task.id(), node);
    }

    fn exchange_ended(
        &mut self,
        ended: Result<(task::Id, anyhow::Result<()>), task::JoinError>,
    ) -> Option<Input> {
        let (id, result) = match ended {
            Ok((id, result)) => (id, result),
            Err(error) => (error.id(), Err(error.into())),
        };
        let peer = self.exchange_peers.remove(&id)?;
        if let Err(error) = &result {
            tracing::debug!(%peer, "an exchange failed: {error:#}");
        }
        Some(Input::ExchangeEnded(peer, result.is_ok()))
    }
}

/// Connects to a peer, verifies that it is the expected node, and runs an exchange with it.
pub(super) async fn initiate(
    credentials: &Credentials,
    peer: &GossipPeer,
    handle: &NodeHandle,
) -> anyhow::Result<()> {
    let connect = async {
        let stream = TcpStream::connect(peer.addr).await?;
        TlsConnector::from(credentials.gossip_client_config()).connect(server_name(), stream).await
    };
    let mut stream = timeout(CONNECT_TIMEOUT, connect).await??;
    let node = peer_node(stream.get_ref().1.peer_certificates());
    anyhow::ensure!(node == Some(peer.node), "{} is not node {}", peer.addr, peer.node);
    exchange::initiate(&mut stream, handle).await?;
    Ok(())
}

async fn sleep_until(alarm: &mut Alarm, at: Option<Instant>) {
    match at {
        // Tests pause the clock of tokio, and the kernel's goes on.
        Some(at) if cfg!(test) => tokio::time::sleep_until(at).await,
        Some(at) => alarm.sleep(at.saturating_duration_since(Instant::now())).await,
        None => std::future::pending().await,
    }
}

/// Listens on a TCP port and on the UDP port with the same number.
fn bind(addr: SocketAddr) -> anyhow::Result<(TcpListener, UdpSocket, SocketAddr)> {
    let mut tries = if addr.port() == 0 { MAX_PORT_TRIES } else { 1 };
    loop {
        let tcp = listen::tcp(addr).map_err(|error| listen_error("TCP", addr, error))?;
        let bound = tcp.local_addr().map_err(|error| listen_error("TCP", addr, error))?;
        tries -= 1;
        match listen::udp(bound) {
            Ok(udp) => {
                // An error does not matter: the kernel limits the size to net.core.rmem_max anyway, and gossip repairs
                // what an overflow loses.
                let _ = socket2::SockRef::from(&udp).set_recv_buffer_size(RECEIVE_BUFFER);
                return Ok((tcp, udp, bound));
            }
            Err(_) if tries > 0 => {}
            Err(error) => return Err(listen_error("UDP", bound, error)),
        }
    }
}

fn listen_error(protocol: &str, addr: SocketAddr, error: std::io::Error) -> anyhow::Error {
    let hint = format!(
        "`ss -lnp 'sport = :{}'` shows who holds the port; the gossip port is configurable",
        addr.port()
    );
    let text = format!("gossip can't listen on {protocol} {addr}: {error}\nhint: {hint}");
    anyhow::Error::new(error).context(text)
}

/// Random bits from the kernel, which reseeds its generator when a virtual machine returns from a snapshot.
fn kernel_random() -> u32 {
    let bytes = ring::rand::generate(&ring::rand::SystemRandom::new());
    bytes.map_or_else(|_| rand::random(), |bytes| u32::from_ne_bytes(bytes.expose()))
}
