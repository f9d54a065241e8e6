//! The client of the API between nodes: one connection, one request after the other.

use std::error::Error as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use overlay_api::model::NodeId;
use overlay_core::cluster::codec;
use overlayd_kernel::process::tasks;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::exclusion::Exclusion;
use super::route::{Route, Row};
use super::table::WATCH;
use super::wire::{HEADER_TIMEOUT, MAX_RESPONSE, UNKNOWN_NODE};
use crate::identity::{ForeignCluster, manager_name, peer_node};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The kernel still accepts TCP connections for a process that is stopped, so the handshake needs a timeout of its own.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an idle connection is used again. A request that crosses the server's closing would have an unknown outcome, so
/// this leaves time for a slow round trip.
const MAX_IDLE_TIME: Duration = HEADER_TIMEOUT.saturating_sub(Duration::from_secs(2));

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum ClientError {
    /// The request was not sent, because there is no connection.
    #[error("{0}")]
    NotSent(String),
    /// The request was not sent, because this node does not trust the server's certificate.
    #[error("{}", describe_untrusted(.0))]
    Untrusted(rustls::Error),
    /// The server rejects this node, and did not process the request.
    #[error("{0}")]
    Excluded(Exclusion),
    /// The request was sent, but no response arrived. It may have taken effect.
    #[error("{0}")]
    NoResponse(String),
    /// The server answered with an error.
    #[error("{status}: {cause}")]
    Status {
        /// The response's status.
        status: StatusCode,
        /// The response's text.
        cause: String,
    },
}

impl ClientError {
    fn connection_lost(error: impl std::fmt::Display) -> Self {
        Self::NoResponse(format!("the connection broke: {error}"))
    }

    /// Whether the request has certainly not reached its handler.
    pub(crate) const fn is_unprocessed(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Untrusted(_) | Self::Excluded(_))
    }

    /// Whether this node refuses the server's certificate for its dates.
    pub(crate) fn is_out_of_date(&self) -> bool {
        matches!(self, Self::Untrusted(error) if describe_dates(error).is_some())
    }

    /// Whether this error of a request to `manager` means that the manager rejects this node altogether.
    pub(crate) fn exclusion(&self, manager: SocketAddr) -> Option<Exclusion> {
        match self {
            Self::Excluded(exclusion) => Some(*exclusion),
            Self::Untrusted(error) if ForeignCluster::is_cause_of(error) => {
                Some(Exclusion::OtherCluster { manager })
            }
            Self::Untrusted(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Some(Exclusion::OtherCa),
            _ => None,
        }
    }
}

/// Posts a request to a manager on a new connection, and reads the response.
pub(crate) async fn post<Q: Serialize, A: DeserializeOwned>(
    addr: SocketAddr,
    tls: &Arc<ClientConfig>,
    route: Route<Q, A>,
    request: &Q,
) -> Result<A, ClientError> {
    Connection::open(addr, tls, manager_name()).await?.post(route, request).await
}

/// Opens a manager's watch stream on a new connection. `path` is that of [`WATCH`], with a query. The caller reads the
/// response's body at its own pace.
pub(crate) async fn get(
    addr: SocketAddr,
    tls: &Arc<ClientConfig>,
    path: &str,
) -> Result<Incoming, ClientError> {
    let mut connection = Connection::open(addr, tls, manager_name()).await?;
    let response = timeout(WATCH.row.timeout, connection.send(Method::GET, path, Bytes::new())).await;
    Ok(response.map_err(|_| ClientError::NoResponse("no answer".to_owned()))??.into_body())
}

/// Opens a TCP connection within a few seconds.
pub(super) async fn connect(addr: SocketAddr) -> std::io::Result<TcpStream> {
    let late = |_| std::io::Error::other(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()));
    timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await.map_err(late)?
}

/// A connection for one request after the other. It cannot be used any more after an error, except
/// [`ClientError::Status`].
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    addr: SocketAddr,
    node: Option<NodeId>,
    tls: Arc<ClientConfig>,
    /// When the handshake ended, or the last response began.
    last_heard: Instant,
}

impl Connection {
    /// Connects to a server whose certificate must contain `name`.
    pub async fn open(
        addr: SocketAddr,
        tls: &Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, ClientError> {
        let stream = connect(addr).await.map_err(|error| ClientError::NotSent(error.to_string()))?;
        Self::over(stream, addr, tls, name).await
    }

    /// As [`Connection::open`], over a TCP connection to `addr`.
    pub(super) async fn over(
        stream: TcpStream,
        addr: SocketAddr,
        tls: &Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, ClientError> {
        stream.set_nodelay(true).map_err(|error| ClientError::NotSent(error.to_string()))?;
        let handshake = TlsConnector::from(Arc::clone(tls)).connect(name, stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .map_err(|_| {
                let seconds = HANDSHAKE_TIMEOUT.as_secs();
                ClientError::NotSent(format!("the TLS handshake did not complete within {seconds} s"))
            })?
            .map_err(|error| handshake_failed(&error))?;
        let certificates = stream.get_ref().1.peer_certificates();
        let node = peer_node(certificates);
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(ClientError::connection_lost)?;
        // This task ends when the sender and the response's body are dropped. Whoever reads the body gets its errors.
        tasks::detach(connection);
        Ok(Self { sender, addr, node, tls: Arc::clone(tls), last_heard: Instant::now() })
    }

    /// The server's address.
    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The server's node, from its certificate.
    pub const fn node(&self) -> Option<NodeId> {
        self.node
    }

    /// Whether the connection stays open for another request, and uses these TLS settings. Settings change when a
    /// certificate is renewed or a node is removed.
    pub(crate) fn is_usable(&self, tls: &Arc<ClientConfig>) -> bool {
        !self.sender.is_closed() && self.last_heard.elapsed() < MAX_IDLE_TIME && Arc::ptr_eq(&self.tls, tls)
    }

    /// Posts a request, and reads the response.
    pub(crate) async fn post<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        route: Route<Q, A>,
        request: &Q,
    ) -> Result<A, ClientError> {
        let body = encode(request)?;
        decode(&self.exchange_in_time(route.row, body).await?)
    }

    fn exchange_in_time(&mut self, row: Row, body: Bytes) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(async move {
            timeout(row.timeout, self.exchange(row.path, body)).await.map_err(|_| {
                let seconds = row.timeout.as_secs();
                ClientError::NoResponse(format!("no answer within {seconds} s; the change may yet be made"))
            })?
        })
    }

    /// Posts a body, and returns that of the response. The caller limits the time.
    pub(super) async fn exchange(&mut self, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let response = self.send(Method::POST, path, body).await?;
        let body = Limited::new(response.into_body(), MAX_RESPONSE).collect().await;
        Ok(body.map_err(ClientError::connection_lost)?.to_bytes())
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(hyper::header::HOST, crate::identity::SERVER_NAME)
            .body(Full::new(body))
            .map_err(|error| ClientError::NotSent(error.to_string()))?;
        self.sender.ready().await.map_err(|error| ClientError::NotSent(error.to_string()))?;
        let response = self.sender.send_request(request).await.map_err(request_failed)?;
        self.last_heard = Instant::now();
        let status = response.status();
        match status {
            StatusCode::OK => return Ok(response),
            UNKNOWN_NODE => return Err(ClientError::Excluded(Exclusion::Unknown)),
            _ => {}
        }
        let cause = Limited::new(response.into_body(), MAX_RESPONSE)
            .collect()
            .await
            .map_err(ClientError::connection_lost)?;
        let cause = String::from_utf8_lossy(&cause.to_bytes()).trim().to_owned();
        Err(ClientError::Status { status, cause })
    }
}

pub(super) fn encode<Q: Serialize>(request: &Q) -> Result<Bytes, ClientError> {
    codec::encode(request).map(Bytes::from).map_err(|error| ClientError::NotSent(error.to_string()))
}

pub(super) fn decode<A: DeserializeOwned>(response: &[u8]) -> Result<A, ClientError> {
    codec::decode(response)
        .map_err(|error| ClientError::NoResponse(format!("the response is malformed: {error}")))
}

fn request_failed(error: hyper::Error) -> ClientError {
    if let Some(exclusion) = exclusion_alert(&error) {
        ClientError::Excluded(exclusion)
    } else if error.is_canceled() {
        ClientError::NotSent(error.to_string())
    } else {
        ClientError::connection_lost(error)
    }
}

/// The exclusion that the server's TLS alert tells of, if it sent one. In TLS 1.3, the client completes its side of the
/// handshake before the server checks the client's certificate. So the alert arrives in place of the first response.
fn exclusion_alert(error: &hyper::Error) -> Option<Exclusion> {
    let io = error.source().and_then(|source| source.downcast_ref::<std::io::Error>());
    let tls = io.and_then(std::io::Error::get_ref).and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRevoked)) => Some(Exclusion::Removed),
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
            Some(Exclusion::CertificateExpired)
        }
        // All CAs of a cluster have one name. So the server may try the wrong one, and report a bad signature.
        Some(rustls::Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)) => {
            Some(Exclusion::OtherCa)
        }
        _ => None,
    }
}

fn describe_untrusted(error: &rustls::Error) -> String {
    match describe_dates(error) {
        Some(flaw) => format!("by this node's clock, its certificate {flaw}"),
        None if ForeignCluster::is_cause_of(error) => ForeignCluster.to_string(),
        None => error.to_string(),
    }
}

const fn describe_dates(error: &rustls::Error) -> Option<&'static str> {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match error {
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => Some("has expired"),
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            Some("is not valid yet")
        }
        _ => None,
    }
}

fn handshake_failed(error: &std::io::Error) -> ClientError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(error @ rustls::Error::InvalidCertificate(_)) => ClientError::Untrusted(error.clone()),
        _ => ClientError::NotSent(format!("TLS: {error}")),
    }
}
