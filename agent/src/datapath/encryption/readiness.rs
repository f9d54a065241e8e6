//! Whether a node has reached the stage that the intent asks for, so that the next one may begin.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{NodeId, Protocol, TunnelStage};
use overlay_api::text;
use overlay_core::cluster::intent::{Encryption, Intent};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::datapath::tunnel::without_session;
use overlayd_cluster::peers::PeerError;
use overlayd_cluster::peers::table::TUNNEL;
use overlayd_cluster::peers::wire::TunnelObstacle;
use overlayd_kernel::bpf::EchoClient;
use overlayd_kernel::clock;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::check_host;
use crate::node::state::{AgentState, MemberHandle, STARTING};

/// How long a node waits for its own reconciler before it answers.
const WAIT: Duration = Duration::from_secs(1);

/// The probes in clear that a peer gets at most.
const PROBES: u64 = 6;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Asks all nodes about `asked`, and returns those that are not there, this one first: with what they lack, or with the error if
/// they have not answered.
pub async fn laggards(
    member: &MemberHandle,
    asked: Encryption,
) -> Vec<(Node, Result<TunnelObstacle, PeerError>)> {
    let nodes = member.intent().nodes.values().cloned().collect();
    let answers = member.peers.ask_each(nodes, TUNNEL, &asked).await;
    let mut laggards: Vec<_> =
        answers.into_iter().filter_map(|(node, answer)| Some((node, answer.transpose()?))).collect();
    if let Some(own) = laggards.iter().position(|(node, _)| node.id == member.node) {
        laggards[..=own].rotate_right(1);
    }
    laggards
}

/// Answers for this node.
pub struct Readiness {
    config: Config,
    state: watch::Receiver<Arc<AgentState>>,
    /// Locked while probes are counted.
    echo: Mutex<EchoClient>,
    mark: u32,
}

impl Readiness {
    /// `mark` is the mark of the data path's own packets.
    pub fn new(
        config: &Config,
        state: watch::Receiver<Arc<AgentState>>,
        echo: EchoClient,
        mark: u32,
    ) -> Self {
        Self { config: config.clone(), state, echo: Mutex::new(echo), mark }
    }

    /// Returns what this node lacks. Before a change has begun, that concerns only the host.
    pub(crate) async fn check(&self, asked: Encryption) -> Result<(), TunnelObstacle> {
        let mut states = self.state.clone();
        if asked.step.is_some() {
            drop(timeout(WAIT, states.wait_for(|state| state.local.encryption == asked)).await);
        }
        let state = Arc::clone(&states.borrow());
        let member = state.member.as_ref().ok_or_else(|| TunnelObstacle::new(STARTING))?;
        let intent = member.intent();
        let underlay = state
            .local
            .underlay
            .as_ref()
            .ok_or_else(|| TunnelObstacle::new("it does not have its address"))?;
        if asked.wanted && asked.stage == TunnelStage::Off {
            self.check_beforehand((&intent, member.node), underlay).await?;
        }
        if asked.step.is_none() {
            return Ok(());
        }
        if let Some(failure) = state.local.failures.first() {
            return Err(TunnelObstacle::new(format!("it cannot {}: {}", failure.action, failure.cause)));
        }
        if state.local.encryption != asked {
            return Err(TunnelObstacle::new("it has not applied this step yet"));
        }
        match (asked.wanted, asked.stage) {
            (true, TunnelStage::Off) => {
                let has_key = intent.nodes.get(&member.node).is_some_and(|own| own.tunnel.is_some());
                has_key
                    .then_some(())
                    .ok_or_else(|| TunnelObstacle::new("the managers do not have its key yet"))
            }
            (true, TunnelStage::Receiving) => {
                let tunnel =
                    state.local.tunnel.as_ref().ok_or_else(|| TunnelObstacle::new("it has no tunnel yet"))?;
                let lacking = without_session(&intent, member.node, &tunnel.wireguard, clock::since_epoch());
                lacks(member, "no handshake with", &lacking, self.config.tunnel_port)
            }
            (false, TunnelStage::Sending) => {
                let lacking = self.unreached_in_clear((&intent, member.node), underlay).await;
                lacks(member, "packets in clear do not reach", &lacking, self.config.data_port)
            }
            _ => Ok(()),
        }
    }

    async fn check_beforehand(
        &self,
        (intent, me): (&Intent, NodeId),
        underlay: &Underlay,
    ) -> Result<(), TunnelObstacle> {
        check_host(&self.config)
            .await
            .map_err(|error| TunnelObstacle { cause: error.error, cure: error.hint })?;
        if underlay.ipsec {
            let cause = "an IPsec policy would drop what comes out of the tunnel";
            return Err(TunnelObstacle::new(cause).cure("remove it first"));
        }
        // Earlier versions allowed this. WireGuard gives an address to one peer only.
        let addr = intent.nodes.get(&me).map(|own| own.addr);
        if let Some(twin) = intent.nodes.values().find(|node| node.id != me && Some(node.addr) == addr) {
            let cause = format!("{} has the same address", twin.hostname);
            return Err(TunnelObstacle::new(cause).cure("remove one of them"));
        }
        let port = self.config.tunnel_port;
        let publishes = |publish: &overlay_api::model::Publish| {
            publish.protocol() == Protocol::Udp && publish.published().contains(port)
        };
        match intent.services.values().find(|service| service.publish.iter().any(publishes)) {
            Some(service) => {
                let cause = format!("the service {} publishes UDP port {port}", service.name);
                Err(TunnelObstacle::new(cause).cure("set tunnel_port to another port"))
            }
            None => Ok(()),
        }
    }

    /// The nodes that do not answer probes in clear. A firewall may have closed the data port while the cluster encrypted.
    async fn unreached_in_clear(&self, (intent, me): (&Intent, NodeId), underlay: &Underlay) -> Vec<String> {
        let echo = self.echo.lock().await;
        let replies = |peer: IpAddr| echo.probes(peer).map_or(0, |probes| probes.replies_in_clear);
        let others = intent.nodes.values().filter(|node| node.id != me);
        let mut awaited: Vec<(&Node, u64)> = others.map(|node| (node, replies(node.addr))).collect();
        for _ in 0..PROBES {
            for (node, _) in &awaited {
                // A probe that is not sent gets no reply.
                drop(EchoClient::probe_in_clear(underlay, self.config.data_port, self.mark, node.addr));
            }
            sleep(PROBE_INTERVAL).await;
            awaited.retain(|(node, before)| replies(node.addr) <= *before);
        }
        awaited.into_iter().map(|(node, _)| node.hostname.clone()).collect()
    }
}

/// Blames the firewall only for nodes that are alive.
fn lacks(member: &MemberHandle, what: &str, hostnames: &[String], port: u16) -> Result<(), TunnelObstacle> {
    if hostnames.is_empty() {
        return Ok(());
    }
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let alive = intent.nodes.values().filter(|node| snapshot.alive.contains(&node.id));
    let alive: BTreeSet<_> = alive.map(|node| &node.hostname).collect();
    let blocked: Vec<_> = hostnames.iter().filter(|hostname| alive.contains(hostname)).collect();
    if blocked.is_empty() {
        return Err(TunnelObstacle::new(format!("{what} the nodes that are down")));
    }
    let nodes = text::list(&blocked, 1);
    Err(TunnelObstacle::new(format!("{what} {nodes}")).cure(format!("allow UDP {port} between all nodes")))
}
