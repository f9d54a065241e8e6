//! Takes this node's part in the election for each of its spares. A node without spares asks Docker once, when its agent starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{CONTAINER_LABEL, Endpoint};
use overlay_api::{ContainerStep, routes};
use overlay_core::cluster::facts::SpareState;
use overlay_core::cluster::intent::Intent;
use overlay_core::config::Config;
use overlay_core::spares::{Action, Container, Election, Situation};
use overlayd_docker::{Agent, SpareContainer};
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::docker::mark_as_stopping;
use crate::node::state::{AgentState, MemberHandle};
use crate::requests::Request;

/// How often Docker is asked for the spares.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest pause between two steps. The facts of a large cluster change all the time.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after a reservation has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Keeper {
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<Request>,
    /// This agent's own local API, which gets the grants for a reservation.
    agent: Agent,
    /// What Docker has last said, if it has answered, and when to ask again.
    containers: Option<Vec<SpareContainer>>,
    list_at: Instant,
    /// These are all by `PROJECT/SERVICE`.
    elections: BTreeMap<String, Election>,
    announced: BTreeMap<String, SpareState>,
    switching: BTreeSet<String>,
    /// The starts and stops that Docker has not answered. Each returns its service.
    switches: JoinSet<String>,
    reserving: JoinSet<()>,
}

impl Keeper {
    pub(crate) fn new(
        config: &Config,
        state: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<Request>,
    ) -> Self {
        let agent = Agent::new(&config.socket);
        let list_at = Instant::now();
        Self {
            state,
            requests,
            agent,
            containers: None,
            list_at,
            elections: BTreeMap::new(),
            announced: BTreeMap::new(),
            switching: BTreeSet::new(),
            switches: JoinSet::default(),
            reserving: JoinSet::default(),
        }
    }

    /// Runs as long as the agent.
    pub(crate) async fn run(mut self) {
        // A spare may run although its node has lost the assignment while the agent was away.
        if overlayd_docker::is_installed() {
            self.list().await;
        }
        loop {
            let state = Arc::clone(&self.state.borrow_and_update());
            let services = self.services(&state);
            if !services.is_empty() && Instant::now() >= self.list_at {
                self.list().await;
                continue;
            }
            self.elections.retain(|service, _| services.contains(service));
            if let Some(member) = &state.member {
                for service in &services {
                    self.step(&state, member, service).await;
                }
            }
            self.announce().await;
            drop(state);
            if !services.is_empty() {
                sleep(STEP_INTERVAL).await;
            }
            tokio::select! {
                changed = self.state.changed() => if changed.is_err() { return },
                Some(Ok(service)) = self.switches.join_next() => {
                    self.switching.remove(&service);
                    self.list().await;
                }
                () = sleep_until(self.list_at), if !services.is_empty() => {}
            }
        }
    }

    async fn list(&mut self) {
        self.containers = SpareContainer::list().await.ok();
        self.list_at = Instant::now() + LIST_INTERVAL;
    }

    /// The services of which this node should have a spare, or runs one.
    fn services(&self, state: &AgentState) -> BTreeSet<String> {
        let Some(member) = &state.member else { return BTreeSet::new() };
        let intent = member.intent();
        let assigned = intent.projects_on(member.node).assignments();
        let running = self.containers.iter().flatten().filter(|it| it.runs).map(|it| it.service.clone());
        assigned.map(|(service, _)| service).chain(running).chain(self.switching.iter().cloned()).collect()
    }

    async fn step(&mut self, state: &AgentState, member: &MemberHandle, service: &str) {
        let spare = self.containers.iter().flatten().find(|it| it.service == service).cloned();
        let container = match &spare {
            _ if self.switching.contains(service) => Container::Running,
            _ if self.containers.is_none() => Container::Unknown,
            None => Container::Missing,
            Some(spare) if spare.runs => Container::Running,
            Some(_) => Container::Stopped,
        };
        let intent = member.intent();
        let snapshot = member.snapshot();
        let situation = Situation {
            me: member.node,
            intent: &intent,
            view: &snapshot.view,
            liveness: &state.local.reachability.liveness,
            is_settled: snapshot.settled && state.local.is_serving && member.speaks_for_node(),
            now: clock::since_boot(),
        };
        let action =
            self.elections.entry(service.to_owned()).or_default().step(&situation, service, container);
        let Some(spare) = spare.filter(|_| !self.switching.contains(service)) else { return };
        match action {
            Some(Action::Start) => self.switch(spare, true),
            Some(Action::Stop) => self.switch(spare, false),
            Some(Action::Drain) => self.drain(state, &spare).await,
            None if container == Container::Stopped => self.reserve(state, &intent, &spare),
            None => {}
        }
    }

    fn switch(&mut self, spare: SpareContainer, runs: bool) {
        self.switching.insert(spare.service.clone());
        self.switches.spawn(tasks::finite("spare switch", async move {
            if let Err(error) = spare.set_running(runs).await {
                let verb = if runs { "start" } else { "stop" };
                warn!(service = spare.service, error = format!("{error:#}"), "cannot {verb} the spare");
            }
            spare.service
        }));
    }

    /// The endpoints say so in the facts, so this needs no manager.
    async fn drain(&self, state: &AgentState, spare: &SpareContainer) {
        let endpoints =
            Vec::from_iter(state.attachments.values().map(|it| &it.endpoint).filter(|it| is_of(it, spare)));
        for endpoint in endpoints {
            mark_as_stopping(&self.requests, endpoint).await;
        }
    }

    /// Reserves the addresses that a spare lacks, in the background.
    fn reserve(&mut self, state: &AgentState, intent: &Intent, spare: &SpareContainer) {
        while self.reserving.try_join_next().is_some() {}
        let own = || state.attachments.values().chain(state.missing.values()).map(|it| &it.endpoint);
        let networks =
            spare.networks.iter().filter_map(|name| Some(intent.network_named(&name.parse().ok()?)?.id));
        let lacking =
            Vec::from_iter(networks.filter(|id| !own().any(|it| it.network == *id && is_of(it, spare))));
        if lacking.is_empty() || !self.reserving.is_empty() {
            return;
        }
        let agent = self.agent.clone();
        let SpareContainer { service, spec, .. } = spare.clone();
        self.reserving.spawn(async move {
            for network in lacking {
                let step = ContainerStep::Reserve { network, container: spec.clone() };
                if let Err(error) = agent.call(routes::TAKE_CONTAINER_STEP.request(&step)).await {
                    warn!(service, error = format!("{error:#}"), "cannot reserve an address for the spare");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        });
    }

    async fn announce(&mut self) {
        let states =
            BTreeMap::from_iter(self.elections.iter().map(|(service, it)| (service.clone(), it.state())));
        if states == self.announced {
            return;
        }
        for (service, state) in
            states.iter().filter(|(service, it)| self.announced.get(*service) != Some(*it))
        {
            info!(service, ?state, "the spare has a new state");
        }
        self.announced.clone_from(&states);
        drop(self.requests.send(Request::Spares(states)).await);
    }
}

fn is_of(endpoint: &Endpoint, spare: &SpareContainer) -> bool {
    endpoint.labels.get(CONTAINER_LABEL) == Some(&spare.spec.id)
}
