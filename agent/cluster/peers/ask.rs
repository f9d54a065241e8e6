//! Asks nodes the requests of the [table](super::table). Every answer is current, and arrives within a limited time. Nothing is
//! cached.
//!
//! The generic functions only encode and decode, so all requests share the rest of the code.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::Position;
use overlay_core::cluster::model::Node;
use overlay_core::policies::Delivery;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use super::access::Client;
use super::answer::Dispatcher;
use super::client::{ClientError, Connection, decode, encode};
use super::error::PeerError;
use super::route::{Errors, OK_PREFIX, Route, Row};
use super::server::Server;
use super::table::POLICIES;
use super::wire::PoliciesRequest;
use crate::gossip::Snapshot;
use crate::identity::{Credentials, server_name};

/// How many nodes are asked at a time.
pub const MAX_CONCURRENT: usize = 128;

/// Asks nodes, in the name of this one.
pub struct Peers {
    pub(super) credentials: Arc<Credentials>,
    membership: Option<Membership>,
}

/// What a running member knows without a connection.
struct Membership {
    /// The handlers read the agent's state, which contains this value. With a strong reference, neither would ever be
    /// dropped, nor the store closed.
    own_answers: Weak<Dispatcher>,
    facts: watch::Receiver<Arc<Snapshot>>,
}

/// An encoded request.
struct Message {
    row: Row,
    timeout: Duration,
    body: Result<Bytes, PeerError>,
}

impl Peers {
    /// Returns a client for a program that is no running member. It connects to every node that it asks.
    pub const fn new(credentials: Arc<Credentials>) -> Self {
        Self { credentials, membership: None }
    }

    /// Returns a client for a running member. It answers itself with the handlers of its `server`, and learns from `facts` whose agent
    /// is away.
    pub fn of_member(
        credentials: Arc<Credentials>,
        server: &Server,
        facts: watch::Receiver<Arc<Snapshot>>,
    ) -> Self {
        Self { credentials, membership: Some(Membership { own_answers: server.dispatcher(), facts }) }
    }

    /// Asks a node, which may be this one.
    ///
    /// # Errors
    /// The node has given no answer.
    pub async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        node: &Node,
        route: Route<Q, A>,
        request: &Q,
    ) -> Result<A, PeerError> {
        let message = Message::new(route, request);
        Ok(decode(&self.send(node, &message).await?)?)
    }

    /// Asks each of `nodes` the same. The answers are sorted by host name.
    pub async fn ask_each<Q: Serialize, A: DeserializeOwned>(
        &self,
        nodes: Vec<Node>,
        route: Route<Q, A>,
        request: &Q,
    ) -> Vec<(Node, Result<A, PeerError>)> {
        let message = Message::new(route, request);
        let mut answers = Vec::new();
        for (node, answer) in self.send_each(nodes, &message).await {
            answers.push((node, answer.and_then(|body| Ok(decode(&body)?))));
        }
        answers
    }

    /// Asks a node which policies it has. It may `wait` for this node's `revision`.
    pub async fn ask_for_policies(
        &self,
        node: &Node,
        Position { revision, mark }: Position,
        wait: Duration,
    ) -> Delivery {
        let answer = self.ask(node, POLICIES, &PoliciesRequest { revision, mark, wait }).await;
        answer.map(Delivery::Held).unwrap_or_else(|error| match error {
            PeerError::Refused(cause) => Delivery::Unknown(cause),
            _ => Delivery::Unknown("its agent does not answer".to_owned()),
        })
    }

    /// When this node's certificate ends.
    pub fn certificate_end(&self) -> SystemTime {
        self.credentials.current().certificate.expires_at
    }

    fn send_each<'a>(
        &'a self,
        nodes: Vec<Node>,
        message: &'a Message,
    ) -> BoxFuture<'a, Vec<(Node, Result<Bytes, PeerError>)>> {
        let send = move |node: Node| async move {
            let answer = self.send(&node, message).await;
            (node, answer)
        };
        let answers = stream::iter(nodes).map(send).buffer_unordered(MAX_CONCURRENT);
        Box::pin(async move {
            let mut answers: Vec<_> = answers.collect().await;
            answers.sort_by(|(one, _), (other, _)| (&one.hostname, one.id).cmp(&(&other.hostname, other.id)));
            answers
        })
    }

    /// Returns the encoded answer.
    fn send<'a>(&'a self, node: &'a Node, message: &'a Message) -> BoxFuture<'a, Result<Bytes, PeerError>> {
        Box::pin(async move {
            let body = message.body.clone()?;
            if let Some(Membership { own_answers, facts }) = &self.membership {
                let own = self.credentials.current();
                if node.id == own.identity.node {
                    let me = Client { certificate: Some(Arc::new(own.certificate.clone())), addr: node.addr };
                    let dispatcher = own_answers.upgrade().ok_or(PeerError::Away)?;
                    return dispatcher.answer_own(&message.row, me, &body).await;
                }
                if !message.row.is_asked_if_away && !facts.borrow().alive.contains(&node.id) {
                    return Err(PeerError::Away);
                }
            }
            let answer = match timeout(message.timeout, self.exchange(node, message.row.path, body)).await {
                Err(_) | Ok(Err(ClientError::Status { status: StatusCode::REQUEST_TIMEOUT, .. })) => {
                    return Err(PeerError::Timeout(message.timeout));
                }
                Ok(answer) => answer?,
            };
            match message.row.errors {
                Errors::InBody => unwrap_result(&answer),
                Errors::Status(_) => Ok(answer),
            }
        })
    }

    async fn exchange(&self, node: &Node, path: &str, body: Bytes) -> Result<Bytes, ClientError> {
        let tls = self.credentials.client_config();
        let mut connection = Connection::open(node.api_addr(), &tls, server_name()).await?;
        if connection.node() != Some(node.id) {
            return Err(ClientError::NotSent("another node answers there".to_owned()));
        }
        connection.exchange(path, body).await
    }
}

impl Message {
    fn new<Q: Serialize, A>(route: Route<Q, A>, request: &Q) -> Self {
        let timeout = route.row.timeout.min((route.timeout)(request));
        Self { row: route.row, timeout, body: encode(request).map_err(PeerError::from) }
    }
}

/// The encoded value in the body of an answer with [`Errors::InBody`].
fn unwrap_result(body: &Bytes) -> Result<Bytes, PeerError> {
    if body.starts_with(OK_PREFIX) {
        return Ok(body.slice(OK_PREFIX.len()..));
    }
    match codec::decode::<Result<(), String>>(body) {
        Ok(Err(cause)) => Err(PeerError::Refused(cause)),
        _ => Err(PeerError::Unreachable("the response is malformed".to_owned())),
    }
}

impl From<ClientError> for PeerError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Status { status: StatusCode::NOT_FOUND, .. } => Self::TooOld,
            ClientError::Status { .. } | ClientError::Excluded(_) => Self::Refused(error.to_string()),
            ClientError::NotSent(_) | ClientError::Untrusted(_) | ClientError::NoResponse(_) => {
                Self::Unreachable(error.to_string())
            }
        }
    }
}
