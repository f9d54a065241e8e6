//! What any node may ask any other node: which ports are in use there, which version of the intent it has applied to
//! its kernel, the counters of its data path, and whether it needs a network.
//!
//! Every answer is current, and arrives within a limited time. Nothing is cached.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use overlay_api::model::{Node, NodeId, Publish};
use overlay_core::containers::removal::Need;
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::dashboard::NodeReport;
use overlayd_kernel::clock;
use overlayd_kernel::ports::{self, PortHolder};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::watch;
use tokio::time::timeout;

use super::client::{ClientError, Connection};
use super::route::route;
use super::wire::{
    APPLIED, AppliedRequest, NEED, NeedRequest, PORTS_IN_USE, PortInUse, REPORT, TIME, TRAFFIC,
};
use crate::identity::{Credentials, server_name};

/// How many nodes are asked at a time.
pub const MAX_CONCURRENT: usize = 128;
/// Why a node has no answer, if it does not know the question.
pub const OLDER_AGENT: &str = "its agent is older";
/// How long a node may take to answer, in addition to the time that the request asks it to wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that a node waits before it answers, whatever the request asks for.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5);

/// Asks other nodes.
pub struct Peers {
    pub(super) credentials: Arc<Credentials>,
}

impl Peers {
    /// Asks in the name of this node, which `credentials` belong to.
    pub const fn new(credentials: Arc<Credentials>) -> Self {
        Self { credentials }
    }

    /// For each of `nodes`, which of `ports` are in use there, or why that is unknown.
    pub async fn ports_in_use(
        &self,
        nodes: Vec<Node>,
        ports: &[Publish],
    ) -> Vec<(Node, Result<Vec<PortInUse>, String>)> {
        self.ask(nodes, PORTS_IN_USE, &ports, ANSWER_TIMEOUT).await
    }

    /// For each of `nodes`, the version of the intent that it has applied to its kernel, or why that is unknown. A node
    /// answers when it has applied `version`, or after `wait`, which is 5 s at most.
    pub async fn applied(
        &self,
        nodes: Vec<Node>,
        version: u64,
        wait: Duration,
    ) -> Vec<(Node, Result<u64, String>)> {
        let wait = wait.min(MAX_WAIT);
        self.ask(nodes, APPLIED, &AppliedRequest { version, wait }, wait + ANSWER_TIMEOUT).await
    }

    /// For each of `nodes`, the counters of its data path for services, or why they are unknown.
    pub async fn traffic(&self, nodes: Vec<Node>) -> Vec<(Node, Result<Traffic, String>)> {
        self.ask(nodes, TRAFFIC, &(), ANSWER_TIMEOUT).await
    }

    /// What a node has measured, for the dashboard, or why that is unknown.
    pub async fn report(&self, node: Node) -> Result<NodeReport, String> {
        let answer = self.ask(vec![node], REPORT, &(), ANSWER_TIMEOUT).await.pop();
        answer.map_or_else(|| Err("it was not asked".to_owned()), |(_, answer)| answer)
    }

    /// For each of `nodes`, whether it needs the network, or why that is unknown. A node waits for its Docker.
    pub async fn need(
        &self,
        nodes: Vec<Node>,
        network: &NeedRequest,
    ) -> Vec<(Node, Result<Option<Need>, String>)> {
        self.ask(nodes, NEED, network, MAX_WAIT + ANSWER_TIMEOUT).await
    }

    /// Sends the same request to each of `nodes`. The answers are sorted by host name.
    pub async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        nodes: Vec<Node>,
        path: &str,
        query: &Q,
        limit: Duration,
    ) -> Vec<(Node, Result<A, String>)> {
        let one = async |node: Node| {
            let addr = node.api_addr();
            let answer = match timeout(limit, self.ask_one(node.id, addr, path, query)).await {
                Ok(Err(ClientError::Status { status: StatusCode::NOT_FOUND, .. })) => {
                    Err(OLDER_AGENT.to_owned())
                }
                Ok(answer) => answer.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no answer within {} s", limit.as_secs())),
            };
            (node, answer)
        };
        let mut answers: Vec<_> =
            stream::iter(nodes.into_iter().map(one)).buffer_unordered(MAX_CONCURRENT).collect().await;
        answers.sort_by(|(one, _), (other, _)| (&one.hostname, one.id).cmp(&(&other.hostname, other.id)));
        answers
    }

    async fn ask_one<Q: Serialize, A: DeserializeOwned>(
        &self,
        node: NodeId,
        addr: SocketAddr,
        path: &str,
        query: &Q,
    ) -> Result<A, ClientError> {
        let mut connection = Connection::open(addr, &self.credentials.client_config(), server_name()).await?;
        if connection.node() != Some(node) {
            return Err(ClientError::NotSent("another node answers there".to_owned()));
        }
        connection.post(path, query).await
    }
}

/// The routes that need nothing of the agent but `applied`: the version of the intent that this node has applied to its kernel.
pub fn common_routes(mut applied: watch::Receiver<u64>) -> Router {
    let ports = route(PORTS_IN_USE, |ports: Vec<Publish>, _| async move {
        Ok(tokio::task::spawn_blocking(move || ports_in_use(&ports)).await.unwrap_or_default())
    });
    let applied = route(APPLIED, move |AppliedRequest { version, wait }, _| async move {
        Ok(wait_until_applied(&mut applied, version, wait).await)
    });
    ports.merge(applied).merge(route(TIME, |_: IgnoredAny, _| async { Ok(clock::since_epoch()) }))
}

/// The lowest port of each range that a process of this node uses. It reads `/proc`, so it blocks.
pub fn ports_in_use(publish: &[Publish]) -> Vec<PortInUse> {
    let describe = |(protocol, port, holder)| {
        let holder = match holder {
            PortHolder::Process(process) => ports::describe_process(process),
            PortHolder::Unknown => "a process outside of overlayd's container".to_owned(),
        };
        PortInUse { protocol, port, holder }
    };
    ports::lowest_ports_in_use(publish).into_iter().map(describe).collect()
}

/// Waits until this node has applied `version` of the intent to its kernel, or until `wait` is over. Returns the
/// version that it has applied then.
pub async fn wait_until_applied(applied: &mut watch::Receiver<u64>, version: u64, wait: Duration) -> u64 {
    let reached = applied.wait_for(|applied| *applied >= version);
    drop(timeout(wait.min(MAX_WAIT), reached).await);
    *applied.borrow()
}
