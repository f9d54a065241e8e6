//! The server of the API between nodes: the listener, TLS, deadlines, and limits on connections.
//!
//! A client can cost the server little, and not for long. Handshake, headers and bodies have deadlines and maximum
//! sizes. The kernel closes a connection whose client does not acknowledge what it is sent. Clients without a
//! certificate have a limit of their own, so they cannot evict members' connections.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::Intent;
use overlayd_kernel::process::tasks;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::access::{Client, Gate};
use super::answer::{Answers, Dispatcher};
use super::wire::HEADER_TIMEOUT;
use crate::identity::{ClientCertificate, Credentials, NodeCertificate};
use crate::limits::connections::{ConnectionLimit, ConnectionPermit, PermitHolder};
use crate::limits::rates::{RateLimits, RejectReason};
use crate::listen;

/// The most connections of members at a time. It is enough for a follower on each of 1,000 nodes, and for their
/// requests.
const MAX_MEMBER_CONNECTIONS: usize = 2048;
/// The most connections of clients that have not presented a certificate. A handshake takes some milliseconds.
const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 512;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of a connection's read buffer, in bytes. A request's headers must fit into it.
const READ_BUFFER: usize = 64 << 10;
/// How long a client may leave data unacknowledged (`TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(30);
/// How long [`Server::stop`] waits for requests to complete.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running server. Dropping it stops it; [`Server::stop`] lets requests complete first.
pub struct Server {
    local_addr: SocketAddr,
    stop: watch::Sender<()>,
    task: JoinHandle<()>,
    dispatcher: Weak<Dispatcher>,
}

impl Server {
    /// Serves `answers` on `listen`, with this node's certificate, to those whom `gate` admits.
    ///
    /// # Errors
    /// The port is in use.
    pub(crate) async fn start(
        listen: SocketAddr,
        credentials: Arc<Credentials>,
        answers: Answers,
        gate: Gate,
    ) -> Result<Self, ApiError> {
        let not_listening = |error| {
            ApiError::new(
                ErrorCode::Internal,
                format!("the manager API cannot listen on TCP {listen}: {error}"),
            )
            .hint("another program may use the port: stop it, or set api_port to a free one")
        };
        let listener = listen::tcp(listen).map_err(not_listening)?;
        let local_addr = listener.local_addr().map_err(not_listening)?;
        let (stop, shutdown) = watch::channel(());
        let dispatcher = Arc::new(Dispatcher { answers, gate, shutdown });
        let weak = Arc::downgrade(&dispatcher);
        let members = ConnectionLimit::new(MAX_MEMBER_CONNECTIONS);
        let context = ConnectionContext { credentials, dispatcher, members };
        let task = tasks::spawn_finite("manager API", accept(listener, context));
        tracing::info!(%local_addr, "serving the manager API");
        Ok(Self { local_addr, stop, task, dispatcher: weak })
    }

    /// The paths of the requests that have no handler. To other nodes, such a gap looks like an earlier release.
    pub fn unanswered(&self) -> Vec<&'static str> {
        self.dispatcher.upgrade().map(|dispatcher| dispatcher.answers.missing()).unwrap_or_default()
    }

    pub(super) fn dispatcher(&self) -> Weak<Dispatcher> {
        Weak::clone(&self.dispatcher)
    }

    /// The address and port on which the server listens.
    pub const fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Accepts no more requests, ends the streams, and waits a few seconds for requests to complete. The port is
    /// free afterwards.
    pub async fn stop(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the manager API's server panicked");
        }
    }
}

/// What every connection needs.
#[derive(Clone)]
struct ConnectionContext {
    credentials: Arc<Credentials>,
    dispatcher: Arc<Dispatcher>,
    members: ConnectionLimit,
}

async fn accept(listener: TcpListener, context: ConnectionContext) {
    let mut shutdown = context.dispatcher.shutdown.clone();
    let unauthenticated = ConnectionLimit::new(MAX_UNAUTHENTICATED_CONNECTIONS);
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = tokio::select! {
            _ = shutdown.changed() => break,
            accepted = listen::accept(&listener, "the manager API") => accepted,
        };
        while connections.try_join_next().is_some() {}
        let permit = unauthenticated.acquire(PermitHolder::Unauthenticated(client.ip().into()));
        let connection = serve(stream, client.ip(), permit, context.clone());
        connections.spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%client, %error, "a connection to the manager API ended");
            }
        });
    }
    drop(listener);
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if timeout(STOP_TIMEOUT, all_ended).await.is_err() {
        connections.shutdown().await;
    }
}

/// Serves one connection. `permit` is one for unauthenticated clients. A member's connection exchanges it after the
/// handshake.
async fn serve(
    stream: TcpStream,
    addr: IpAddr,
    mut permit: ConnectionPermit,
    context: ConnectionContext,
) -> io::Result<()> {
    let Gate { limits, intent, .. } = &context.dispatcher.gate;
    let mut shutdown = context.dispatcher.shutdown.clone();
    let stream = tokio::select! {
        stream = handshake(stream, &context.credentials) => {
            let stream = stream.inspect_err(|error| limits.log_failed_handshake(addr, error))?;
            let Some(stream) = stream else { return Ok(()) };
            stream
        }
        () = permit.evicted() => return Err(too_many_connections(limits, addr)),
    };
    let chain = stream.get_ref().1.peer_certificates();
    let certificate = chain.and_then(|chain| chain.first()).and_then(NodeCertificate::parse).map(Arc::new);
    let node = certificate.as_ref().map(|certificate| certificate.node);
    if let Some(node) = node {
        permit = context.members.acquire(PermitHolder::Member(node));
    }
    let client = Client { certificate, addr };
    let dispatcher = Arc::clone(&context.dispatcher);
    let service = service_fn(move |request: Request<Incoming>| {
        let dispatcher = Arc::clone(&dispatcher);
        let client = client.clone();
        async move { Ok::<_, Infallible>(dispatcher.respond(client, request.map(Body::new)).await) }
    });
    let mut connection = std::pin::pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(READ_BUFFER)
            // hyper counts the idle time between two requests as time to read headers.
            .keep_alive(node.is_some())
            .serve_connection(TokioIo::new(stream), service)
    );
    let served = tokio::select! {
        served = connection.as_mut() => served,
        () = removed(intent.clone(), node) => return Err(io::Error::other("the node was removed")),
        () = permit.evicted() => return Err(too_many_connections(limits, addr)),
        _ = shutdown.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let (Err(error), None) = (&served, node)
        && error.is_timeout()
    {
        let cause = "the client did not send its request's headers in time";
        limits.log_rejection(RejectReason::TimedOut, addr, cause);
    }
    served.map_err(io::Error::other)
}

/// Returns `None` if the client closes without a byte, as a manager does that only tries the port.
async fn handshake(stream: TcpStream, credentials: &Credentials) -> io::Result<Option<TlsStream<TcpStream>>> {
    SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let acceptor = TlsAcceptor::from(credentials.server_config(ClientCertificate::Optional));
    let accept = async {
        if stream.peek(&mut [0]).await? == 0 { Ok(None) } else { acceptor.accept(stream).await.map(Some) }
    };
    timeout(HANDSHAKE_TIMEOUT, accept).await.map_err(io::Error::from).flatten()
}

fn too_many_connections(limits: &RateLimits, addr: IpAddr) -> io::Error {
    let cause = "too many connections are open, and this client has the most";
    limits.log_rejection(RejectReason::TooManyConnections, addr, cause);
    io::Error::other(cause)
}

/// Completes when `node` is removed from the cluster.
async fn removed(mut intent: watch::Receiver<Arc<Intent>>, node: Option<NodeId>) {
    let is_removed = |intent: &Arc<Intent>| node.is_some_and(|node| intent.removed.contains(&node));
    if intent.wait_for(is_removed).await.is_err() {
        std::future::pending::<()>().await;
    }
}
