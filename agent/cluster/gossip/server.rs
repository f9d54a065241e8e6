//! Accepts the exchanges that other nodes start. Only nodes that the intent lists get an answer. Everybody else can
//! keep a connection open for a short time only, and cannot use up the connections of members.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use overlay_api::model::NodeId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::config::GossipPeer;
use super::exchange::{self, EXCHANGE_TIMEOUT, NodeHandle};
use crate::identity::{ClientCertificate, Credentials, peer_node};
use crate::limits::connections::{ConnectionLimit, ConnectionPermit, PermitHolder};
use crate::limits::rates::{RateLimits, RejectReason};
use crate::listen;

/// How many exchanges run at a time, since each can bring a lot of data. Further exchanges wait.
const MAX_RUNNING: usize = 16;
/// How many connections members may have open, including those that wait: one for each of 1,000 nodes.
const MAX_MEMBER_CONNECTIONS: usize = 1024;
/// How many connections may be open that have not completed the TLS handshake. A handshake takes some milliseconds.
const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves exchanges. Clones share all limits.
#[derive(Clone)]
pub(super) struct ExchangeServer {
    credentials: Arc<Credentials>,
    node: NodeHandle,
    peers: watch::Receiver<Vec<GossipPeer>>,
    rate_limits: Arc<RateLimits>,
    member_connections: ConnectionLimit,
    running: Arc<Semaphore>,
}

impl ExchangeServer {
    /// Serves exchanges with `peers`, the nodes that the intent lists.
    pub(super) fn new(
        credentials: Arc<Credentials>,
        node: NodeHandle,
        peers: watch::Receiver<Vec<GossipPeer>>,
    ) -> Self {
        Self {
            credentials,
            node,
            peers,
            rate_limits: Arc::new(RateLimits::new("gossip")),
            member_connections: ConnectionLimit::new(MAX_MEMBER_CONNECTIONS),
            running: Arc::new(Semaphore::new(MAX_RUNNING)),
        }
    }

    /// Accepts connections until the future is dropped. The open connections are closed then, too.
    pub(super) async fn run(self, listener: TcpListener) {
        let unauthenticated = ConnectionLimit::new(MAX_UNAUTHENTICATED_CONNECTIONS);
        let mut connections = JoinSet::new();
        loop {
            let (stream, peer) = listen::accept(&listener, "gossip").await;
            while connections.try_join_next().is_some() {}
            let permit = unauthenticated.acquire(PermitHolder::Unauthenticated(peer.ip().into()));
            let served = self.clone().serve(stream, peer.ip(), permit);
            connections.spawn(async move {
                if let Err(error) = served.await {
                    tracing::debug!(%peer, "an exchange failed: {error:#}");
                }
            });
        }
    }

    /// Serves one connection. `permit` counts it as unauthenticated until the handshake has shown that the peer is a
    /// member.
    async fn serve(
        self,
        stream: TcpStream,
        addr: IpAddr,
        mut permit: ConnectionPermit,
    ) -> anyhow::Result<()> {
        let mut stream = tokio::select! {
            stream = self.handshake(stream) => {
                stream.inspect_err(|error| self.rate_limits.log_failed_handshake(addr, error))?
            }
            () = permit.evicted() => return Err(self.too_many_connections(addr, "too many connections are open")),
        };
        let node = self.member(&stream);
        let node = node.map_err(|node| {
            self.reject(RejectReason::NotMember, addr, &format!("{node:?} is not a node of the cluster"))
        })?;
        permit = self.member_connections.acquire(PermitHolder::Member(node));
        tokio::select! {
            served = timeout(EXCHANGE_TIMEOUT, self.respond(&mut stream)) => served?,
            () = permit.evicted() => Err(self.too_many_connections(addr, "too many connections of members are open")),
        }
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = TlsAcceptor::from(self.credentials.server_config(ClientCertificate::Required));
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await.map_err(io::Error::from).flatten()
    }

    /// The node at the other end if the intent lists it. The error is the node that its certificate names.
    fn member(&self, stream: &TlsStream<TcpStream>) -> Result<NodeId, Option<NodeId>> {
        let node = peer_node(stream.get_ref().1.peer_certificates());
        let is_listed = |node: &NodeId| self.peers.borrow().iter().any(|peer| peer.node == *node);
        node.filter(is_listed).ok_or(node)
    }

    async fn respond(&self, stream: &mut TlsStream<TcpStream>) -> anyhow::Result<()> {
        let _running = self.running.acquire().await.context("gossip is being stopped")?;
        exchange::respond(stream, &self.node).await?;
        self.node.count_served();
        Ok(())
    }

    fn too_many_connections(&self, addr: IpAddr, cause: &str) -> anyhow::Error {
        self.reject(RejectReason::TooManyConnections, addr, cause)
    }

    fn reject(&self, reason: RejectReason, addr: IpAddr, cause: &str) -> anyhow::Error {
        self.rate_limits.log_rejection(reason, addr, cause);
        anyhow::anyhow!("{cause}")
    }
}
