//! What a simulated agent learns of the others. The records, the echoes and the view come from the real code. Only the delivery
//! of gossip is a model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::{Endpoint, NodeId};

use super::{AgentContact, Contact, FactStore, NodeFact, Reporters, Suppression, View};
use crate::cluster::intent::Intent;
use crate::cluster::reachability::{Liveness, Reachability, ReachabilityReport, Reply};

/// Gossip takes an agent for away after this time, and a new agent stops waiting for facts after that one.
const AWAY_AFTER: Duration = Duration::from_secs(3);
const SETTLED_AFTER: Duration = Duration::from_secs(15);

/// One run of an agent.
pub(crate) struct Observer {
    me: NodeId,
    started: Duration,
    now: Duration,
    store: FactStore,
    announced: Option<(NodeFact, Vec<Endpoint>)>,
    echoes: Reachability,
    suppression: Suppression,
    heard_at: BTreeMap<NodeId, Duration>,
    has_news: bool,
    pub(crate) report: ReachabilityReport,
    pub(crate) view: View,
    pub(crate) is_settled: bool,
}

impl Observer {
    pub(crate) fn start(me: NodeId, now: Duration) -> Self {
        Self {
            me,
            started: now,
            now,
            store: FactStore::new(me, now.as_millis() as u64),
            announced: None,
            echoes: Reachability::default(),
            suppression: Suppression::default(),
            heard_at: BTreeMap::new(),
            has_news: true,
            report: ReachabilityReport::default(),
            view: View::default(),
            is_settled: false,
        }
    }

    /// Announces these facts, and the peers that the echoes miss.
    pub(crate) fn announce(&mut self, mut fact: NodeFact, endpoints: Vec<Endpoint>) {
        fact.unreached = self.report.unreached.iter().map(|(node, since)| (*node, since.as_secs())).collect();
        self.suppression.apply(self.me, &Reporters::new(&self.view), &mut fact, self.now);
        let facts = (fact, endpoints);
        if self.announced.as_ref() != Some(&facts) {
            self.has_news |= self.store.announce(&facts.0, &facts.1).is_some();
            self.announced = Some(facts);
        }
    }

    /// Receives the latest facts of another node. If its agent does not run, a third node has delivered them.
    pub(crate) fn hear(&mut self, other: &Self, runs: bool) {
        if runs {
            self.has_news |= self.heard_at.insert(other.me, self.now).is_none();
        }
        let known = self.store.version(other.me);
        if known != other.store.version(other.me) {
            for delta in other.store.deltas(u64::MAX, known.as_slice(), &BTreeSet::new()) {
                self.has_news |= self.store.merge(delta).changed;
            }
        }
    }

    /// Lets time pass, in which the data paths answer that this node `reaches`. Returns whether it knows anything new.
    pub(crate) fn advance(
        &mut self,
        intent: &Intent,
        reaches: impl Fn(NodeId) -> bool,
        now: Duration,
    ) -> bool {
        self.echo(reaches, now);
        self.has_news |= self.suppression.next(self.now).is_some_and(|delay| self.now + delay <= now);
        self.now = now;
        self.has_news |= self.heard_at.extract_if(.., |_, at| now >= *at + AWAY_AFTER).count() > 0;
        if !self.is_settled {
            self.is_settled = now >= self.started + SETTLED_AFTER
                || intent.nodes.keys().all(|node| self.store.has_complete_facts(*node));
            self.has_news |= self.is_settled;
        }
        if self.has_news {
            let others = intent.nodes.values().filter(|node| node.id != self.me);
            let members: Vec<_> = others.map(|node| (node.id, node.addr, self.contact(node.id))).collect();
            self.view = self.store.view_of_members(&members, self.is_settled);
            self.echoes.set_peers(&self.view.peers_to_check(self.me, intent.nodes[&self.me].addr, 1500));
            self.report = self.echoes.reached(now);
        }
        std::mem::take(&mut self.has_news)
    }

    fn contact(&self, node: NodeId) -> Contact {
        let liveness = self.report.liveness.get(&node).copied().unwrap_or_default();
        let agent = match liveness {
            _ if self.heard_at.contains_key(&node) => AgentContact::Up,
            Liveness::Unknown => AgentContact::Held,
            _ => AgentContact::Down,
        };
        Contact { agent, liveness }
    }

    fn echo(&mut self, reaches: impl Fn(NodeId) -> bool, until: Duration) {
        // Echoes that could only confirm what is known would take most of a simulation's time.
        let truth = |node| if reaches(node) { Liveness::Answers } else { Liveness::Lost };
        if self.report.liveness.iter().all(|(node, liveness)| *liveness == truth(*node)) {
            return;
        }
        let mut now = self.now;
        while let Some(next) = self.echoes.next(now).filter(|next| *next <= until) {
            now = now.max(next);
            let nodes: BTreeMap<_, _> = self.echoes.awaited(now).map(|(node, vtep)| (vtep, node)).collect();
            for requests in self.echoes.due(now).into_iter().filter(|it| reaches(nodes[&it.vtep])) {
                let reply = requests.sizes.last().map(|size| Reply { sent_at: now, size: *size });
                self.echoes.replied(nodes[&requests.vtep], [reply; 2], now);
            }
        }
        let report = self.echoes.reached(until);
        self.has_news |= report.liveness != self.report.liveness;
        self.report = report;
    }
}
