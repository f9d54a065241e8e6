//! Whether a node has reached the stage that the intent asks for, so that the next one may begin. Every member may ask.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use overlay_api::model::{Node, NodeId, Protocol, TunnelStage};
use overlay_api::text;
use overlay_core::cluster::intent::{Encryption, Intent};
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::datapath::tunnel::without_session;
use overlayd_cluster::peers::{TUNNEL, route};
use overlayd_kernel::bpf::EchoClient;
use overlayd_kernel::clock;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::check_host;
use crate::node::state::{AgentState, MemberHandle};

/// How long a node waits for its own reconciler before it answers.
const WAIT: Duration = Duration::from_secs(1);
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The probes in clear that each peer gets, and how many replies are needed. The doctor's own probes are fewer.
const PROBES: u64 = 6;
const REPLIES: u64 = 4;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Answers for this node, and asks the others.
pub struct Readiness {
    config: Config,
    /// The agent's state exists only after the routes for other nodes do.
    running: OnceLock<Running>,
}

struct Running {
    state: watch::Receiver<Arc<AgentState>>,
    /// Locked while probes are counted.
    echo: Mutex<EchoClient>,
    mark: u32,
}

impl Readiness {
    /// It answers that the agent is starting until [`super::start`] is called.
    pub fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self { config: config.clone(), running: OnceLock::new() })
    }

    pub(super) fn start(&self, state: watch::Receiver<Arc<AgentState>>, echo: EchoClient, mark: u32) {
        self.running.get_or_init(|| Running { state, echo: Mutex::new(echo), mark });
    }

    /// The route on which other nodes ask.
    pub fn routes(self: &Arc<Self>) -> Router {
        let readiness = Arc::clone(self);
        route(TUNNEL, move |asked, _| async move { Ok(readiness.check(asked).await.err()) })
    }

    /// Asks all nodes about `asked`, and returns those that are not there: with what they lack, or with the error if they have not
    /// answered.
    pub async fn laggards(
        &self,
        member: &MemberHandle,
        asked: Encryption,
    ) -> Vec<(Node, Result<String, String>)> {
        let (own, others): (Vec<Node>, Vec<Node>) =
            member.intent().nodes.values().cloned().partition(|node| node.id == member.node);
        let (own_answer, answers) =
            tokio::join!(self.check(asked), member.peers.ask(others, TUNNEL, &asked, ANSWER_TIMEOUT));
        let own = own.into_iter().map(|node| (node, Ok(own_answer.clone().err())));
        own.chain(answers).filter_map(|(node, answer)| Some((node, answer.transpose()?))).collect()
    }

    /// Returns what this node lacks. Before a change has begun, that concerns only the host.
    async fn check(&self, asked: Encryption) -> Result<(), String> {
        let running = self.running.get().ok_or("its agent is starting")?;
        let mut states = running.state.clone();
        if asked.step.is_some() {
            drop(timeout(WAIT, states.wait_for(|state| state.local.encryption == asked)).await);
        }
        let state = Arc::clone(&states.borrow());
        let member = state.member.as_ref().ok_or("its agent is starting")?;
        let intent = member.intent();
        let underlay = state.local.underlay.as_ref().ok_or("it does not have its address")?;
        if asked.wanted && asked.stage == TunnelStage::Off {
            self.check_beforehand((&intent, member.node), underlay).await?;
        }
        if asked.step.is_none() {
            return Ok(());
        }
        if let Some(failure) = state.local.failures.first() {
            return Err(format!("it cannot {}: {}", failure.action, failure.cause));
        }
        if state.local.encryption != asked {
            return Err("it has not applied this step yet".to_owned());
        }
        match (asked.wanted, asked.stage) {
            (true, TunnelStage::Off) => {
                let has_key = intent.nodes.get(&member.node).is_some_and(|own| own.tunnel.is_some());
                has_key.then_some(()).ok_or_else(|| "the managers do not have its key yet".to_owned())
            }
            (true, TunnelStage::Receiving) => {
                let tunnel = state.local.tunnel.as_ref().ok_or("it has no tunnel yet")?;
                let lacking = without_session(&intent, member.node, &tunnel.wireguard, clock::since_epoch());
                lacks("no handshake with", &lacking, self.config.tunnel_port)
            }
            (false, TunnelStage::Sending) => {
                let lacking = self.unreached_in_clear(running, (&intent, member.node), underlay).await;
                lacks("packets in clear do not reach", &lacking, self.config.data_port)
            }
            _ => Ok(()),
        }
    }

    async fn check_beforehand(
        &self,
        (intent, me): (&Intent, NodeId),
        underlay: &Underlay,
    ) -> Result<(), String> {
        check_host(&self.config)
            .await
            .map_err(|error| format!("{}; {}", error.error, error.hint.unwrap_or_default()))?;
        if underlay.ipsec {
            return Err("an IPsec policy would drop what comes out of the tunnel; remove it first".to_owned());
        }
        // Earlier versions allowed this. WireGuard gives an address to one peer only.
        let addr = intent.nodes.get(&me).map(|own| own.addr);
        if let Some(twin) = intent.nodes.values().find(|node| node.id != me && Some(node.addr) == addr) {
            return Err(format!("{} has the same address; remove one of them", twin.hostname));
        }
        let port = self.config.tunnel_port;
        let publishes = |it: &overlay_api::model::Publish| {
            it.protocol() == Protocol::Udp && it.published().contains(port)
        };
        match intent.services.values().find(|service| service.publish.iter().any(publishes)) {
            Some(service) => Err(format!(
                "the service {} publishes UDP port {port}; set tunnel_port to another port",
                service.name
            )),
            None => Ok(()),
        }
    }

    /// The nodes that do not answer probes in clear. A firewall may have closed the data port while the cluster encrypted.
    async fn unreached_in_clear(
        &self,
        running: &Running,
        (intent, me): (&Intent, NodeId),
        underlay: &Underlay,
    ) -> Vec<String> {
        let echo = running.echo.lock().await;
        let replies = |peer: IpAddr| echo.probes(peer).map_or(0, |probes| probes.replies);
        let others = intent.nodes.values().filter(|node| node.id != me);
        let mut awaited: Vec<(&Node, u64)> =
            others.map(|node| (node, replies(node.addr) + REPLIES)).collect();
        for _ in 0..PROBES {
            for (node, _) in &awaited {
                // A probe that is not sent gets no reply.
                drop(EchoClient::probe_in_clear(underlay, self.config.data_port, running.mark, node.addr));
            }
            sleep(PROBE_INTERVAL).await;
            awaited.retain(|(node, enough)| replies(node.addr) < *enough);
        }
        awaited.into_iter().map(|(node, _)| node.hostname.clone()).collect()
    }
}

fn lacks(what: &str, hostnames: &[String], port: u16) -> Result<(), String> {
    if hostnames.is_empty() {
        return Ok(());
    }
    let nodes = text::list(hostnames, 1);
    Err(format!("{what} {nodes}; allow UDP {port} between all nodes"))
}
