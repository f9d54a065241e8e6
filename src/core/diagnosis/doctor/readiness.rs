//! What keeps a node from being ready: faults that its agent knows of, and what it still waits for after a start or a change.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay_api::DataPortStatus;
use overlay_api::model::NodeId;
use overlay_api::text::Hinted;

use super::absent::AFTER_CLOCK_STEP;
use super::majority::{LOST_MAJORITY_HINT, NO_AGREEMENT_HINT};
use super::text::list;
use super::{AgentObservation, ManagerContact};
use crate::cluster::intent::{FORK_HINT, Intent};
use crate::cluster::model::Node;

/// A member's progress towards readiness.
pub struct Progress<'a> {
    /// The node.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The version of its agent.
    pub version: &'a str,
    /// The address that it advertises.
    pub advertised: IpAddr,
    /// Why the managers have not accepted that address.
    pub refusal: Option<&'a str>,
    /// The facts that have arrived.
    pub facts: FactsProgress<'a>,
    /// Whether it has found its underlay device.
    pub has_underlay: bool,
    /// Whether its host is about to shut down.
    pub shuts_down: bool,
    /// Whether it has no version of some list of bans.
    pub lacks_a_list: bool,
    /// Whether it has a WireGuard session with any other node.
    pub has_session: bool,
    /// The replies of the other nodes' data ports.
    pub data_port: &'a DataPortStatus,
}

/// Whose facts a node has.
pub struct FactsProgress<'a> {
    /// The nodes whose facts it lacks.
    pub missing: &'a BTreeSet<NodeId>,
    /// The nodes whose agents its gossip takes for alive.
    pub alive: &'a BTreeSet<NodeId>,
    /// Whether it has had the facts of all live nodes.
    pub is_synced: bool,
    /// Whether it has had the time to hear of all nodes.
    pub is_settled: bool,
    /// The address of the manager that it follows.
    pub followed: Option<SocketAddr>,
}

impl Progress<'_> {
    /// The reasons why the node is not ready, one line each.
    pub fn waiting_for(&self, agent: &AgentObservation) -> Vec<String> {
        if let Some(cause) = &agent.fork
            && agent.is_stopped_by_fork
        {
            return vec![format!("a recovery: {cause}: {FORK_HINT}")];
        }
        let own = match &agent.not_the_node {
            // Everything else follows from it, and its hints would mislead.
            Some(Hinted { cause, hint, .. }) => vec![format!("the underlay: {cause}: {hint}")],
            None => self.of_agent(agent),
        };
        own.into_iter().chain(self.data_port()).collect()
    }

    fn of_agent(&self, agent: &AgentObservation) -> Vec<String> {
        let AgentObservation { excluded, manager_error, renewal_error, underlay_error, failures, .. } = agent;
        let no_underlay = underlay_error.as_deref().unwrap_or("the agent has not looked for it yet");
        let lines = [
            excluded.as_ref().map(|Hinted { cause, hint, .. }| format!("a cluster: {cause}: {hint}")),
            manager_error.as_ref().map(|it| format!("this node's manager role, which is retried: {it}")),
            renewal_error
                .as_ref()
                .map(|it| format!("this node's certificate, whose renewal is retried: {it}")),
            self.registration(),
            managers(agent),
            agent.lag.as_ref().map(|lag| format!("the policies: {}", lag.warning())),
            self.lacks_a_list.then(|| "a list of bans: no other node has sent it yet".to_owned()),
            self.handshake().or_else(|| self.facts.waiting_for(self.intent)),
            self.shuts_down.then(|| "the host's shutdown; to call it off, restart the agent".to_owned()),
            (!self.has_underlay).then(|| format!("the underlay: {no_underlay}")),
        ];
        let failures = failures.iter().map(|it| format!("the kernel: {}: {}", it.action, it.cause));
        lines.into_iter().flatten().chain(failures).collect()
    }

    fn registration(&self) -> Option<String> {
        match self.intent.nodes.get(&self.me) {
            None => Some("intent: no manager has been reached yet".to_owned()),
            Some(node) if node.version != self.version => {
                Some(format!("the managers: they still have this node at version {}", node.version))
            }
            Some(node) if node.addr != self.advertised => {
                let cause = self.refusal.map(|cause| format!(": {cause}")).unwrap_or_default();
                Some(format!("the managers: they still have this node at {}{cause}", node.addr))
            }
            Some(_) => None,
        }
    }

    /// Describes the missing WireGuard handshake of a node behind NAT, which hears of the others only through the tunnel.
    fn handshake(&self) -> Option<String> {
        self.intent.nodes.get(&self.me)?.nat().filter(|_| !self.has_session)?;
        let manager = self.intent.managers().next()?;
        let names = self.intent.managers().map(|it| &it.hostname);
        Some(format!(
            "the tunnel: there is no handshake with {}; allow UDP {} there from any address, in the host's firewall and the \
             cloud's security rules; {AFTER_CLOCK_STEP}",
            sorted_list(names)?,
            self.intent.traffic_port(manager)
        ))
    }

    /// Describes the data ports whose replies this node awaits. Failures between other nodes do not count.
    fn data_port(&self) -> impl Iterator<Item = String> {
        let DataPortStatus { port, unknown, unreached, .. } = self.data_port;
        let me = self.intent.hostname(self.me);
        let tunnel = self.intent.nodes.get(&self.me).and_then(|own| own.tunnel.as_ref());
        let port = tunnel.filter(|_| self.intent.encryption().sends()).map_or(*port, |tunnel| tunnel.port);
        let silent = sorted_list(unreached.iter().filter(|pair| pair.from == me).map(|pair| &pair.to));
        let silent = silent.map(|names| {
            format!(
                "the data port: {names} does not reply; check that firewalls and the cloud's security rules allow \
                 UDP {port} in both directions"
            )
        });
        let unknown = sorted_list(unknown.iter()).map(|names| {
            format!("the data port: it is not yet known whether UDP port {port} is reachable on {names}")
        });
        silent.into_iter().chain(unknown)
    }
}

/// Why changes are not possible at the moment.
fn managers(agent: &AgentObservation) -> Option<String> {
    const MEANWHILE: &str = "until then, changes are refused, but traffic goes on";
    match &agent.managers {
        ManagerContact::NoMajority(cause) => {
            Some(format!("the managers: {cause}; {MEANWHILE}: {LOST_MAJORITY_HINT}"))
        }
        ManagerContact::NoAgreement(cause) => {
            Some(format!("the managers: {cause}; {MEANWHILE}: {NO_AGREEMENT_HINT}"))
        }
        ManagerContact::Works => None,
        // Another line already says why the node is excluded.
        _ if agent.excluded.is_some() => None,
        ManagerContact::MajorityUnknown => {
            Some("the managers: it is not known yet whether a majority of them answers".to_owned())
        }
        ManagerContact::Unreachable(addr, cause) => {
            Some(format!("a manager: {addr} cannot be reached: {cause}; {MEANWHILE}"))
        }
        ManagerContact::NoneYet => Some(format!("a manager: none has been reached yet; {MEANWHILE}")),
    }
}

impl FactsProgress<'_> {
    /// Describes the facts that are still missing. The followed manager must be alive, even if gossip has not heard of it.
    pub(super) fn waiting_for(&self, intent: &Intent) -> Option<String> {
        let is_needed = |node: &&Node| {
            // After a while, gossip takes nodes that it has not heard of for dead, and their facts are no longer needed.
            !self.is_synced && (!self.is_settled || self.alive.contains(&node.id))
                || self.followed == Some(node.api_addr())
        };
        let missing = self.missing.iter().filter_map(|node| intent.nodes.get(node));
        match sorted_list(missing.filter(is_needed).map(|node| &node.hostname)) {
            Some(names) => Some(format!(
                "facts: none have arrived from {names}; check that gossip can reach these nodes over UDP and TCP"
            )),
            None => (!self.is_synced).then(|| "facts: no peer has sent its full state yet".to_owned()),
        }
    }
}

/// Joins names for a message, if there are any.
fn sorted_list<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    (!names.is_empty()).then(|| list(&names))
}
