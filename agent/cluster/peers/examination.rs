//! What nodes ask each other to find faults: an examination of themselves, the time, and whether a port leads to their agent.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use overlay_api::model::Node;
use overlay_core::cluster::facts::{Knock, Report};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Peers;
use super::client::{ClientError, Connection, connect};
use super::route::route;
use super::wire::{EXAMINE, REQUEST_TIMEOUT, TIME};
use crate::identity::server_name;

/// How long a node may take to tell the time.
const TIME_TIMEOUT: Duration = Duration::from_secs(1);

/// Has this node examine itself thoroughly. Returns nothing if the agent stops.
pub type Examine = Arc<dyn Fn(ExamineRequest) -> BoxFuture<'static, Option<Examined>> + Send + Sync>;

/// Asks a node to examine itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExamineRequest {
    /// Whether it first makes its kernel hold what it should. Only managers may ask other nodes for that.
    pub repair: bool,
}

/// The result of a node's examination of itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Examined {
    /// What it has found.
    pub report: Report,
    /// What it has repaired, as texts for users.
    pub repaired: Vec<String>,
}

impl Peers {
    /// For each of `nodes`, what it finds when it examines itself, or why that is unknown.
    pub async fn examine(
        &self,
        nodes: Vec<Node>,
        request: ExamineRequest,
    ) -> Vec<(Node, Result<Examined, String>)> {
        self.ask(nodes, EXAMINE, &request, REQUEST_TIMEOUT).await
    }

    /// Tries a node's manager API, and asks for its time since the Unix epoch. Earlier releases do not tell it.
    pub async fn knock_at_api(&self, node: &Node) -> (Knock, Option<Duration>) {
        let mut connection = match self.knock(node, node.api_addr()).await {
            Ok(connection) => connection,
            Err(knock) => return (knock, None),
        };
        match timeout(TIME_TIMEOUT, connection.post(TIME, &())).await {
            Ok(Err(ClientError::Excluded(_))) => (Knock::Untrusted, None),
            answer => (Knock::Open, answer.ok().and_then(Result::ok)),
        }
    }

    /// Tries a node's gossip port over TCP.
    pub async fn knock_at_gossip(&self, node: &Node) -> Knock {
        self.knock(node, SocketAddr::new(node.addr, node.gossip_port)).await.err().unwrap_or(Knock::Open)
    }

    /// When this node's certificate ends.
    pub fn certificate_end(&self) -> SystemTime {
        self.credentials.current().certificate.expires_at
    }

    async fn knock(&self, node: &Node, addr: SocketAddr) -> Result<Connection, Knock> {
        let stream = connect(addr).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => Knock::Refused,
            _ => Knock::Silent,
        })?;
        match Connection::over(stream, addr, &self.credentials.client_config(), server_name()).await {
            Ok(connection) if connection.node() == Some(node.id) => Ok(connection),
            // The host has joined again as another node, so this one's agent is gone.
            Ok(_) => Err(Knock::Refused),
            Err(ClientError::Untrusted(_)) => Err(Knock::Untrusted),
            Err(_) => Err(Knock::Stalls),
        }
    }
}

/// The route on which this node examines itself for others.
pub fn examination_route(examine: Examine) -> Router {
    route(EXAMINE, move |request: ExamineRequest, requester| async move {
        if request.repair && !requester.certificate.is_some_and(|certificate| certificate.manager) {
            return Err((StatusCode::FORBIDDEN, "only managers may repair other nodes".to_owned()));
        }
        examine(request)
            .await
            .ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, "the agent is stopping".to_owned()))
    })
}
