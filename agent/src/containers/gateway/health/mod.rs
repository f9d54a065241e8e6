//! Checks the backends on this node, from the address of their network's gateway.

mod probes;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::{ContainerInfo, EndpointId, Health, HealthState};
use overlay_core::cluster::model::Attachment;
use overlay_core::services::health::{self, Checks, Tracker, UdpChecks, UdpWatch};
use overlay_core::services::stand_in::Awaited;
use overlayd_kernel::process::tasks;
use overlayd_kernel::{backend_sockets, clock, netns, ports};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::probes::{PortState, Target};
use super::clients::ClientId;
use super::stack::Stack;
use crate::node::state::AgentState;
use crate::requests::Request;

/// How long a new container gets no clients because a UDP port is not open: after it has passed a check, and without checks. It
/// may never open the port, or use a network stack of its own.
const UDP_WAIT_AFTER_CHECK: Duration = Duration::from_secs(1);
const UDP_WAIT: Duration = Duration::from_secs(10);

/// How often the sockets of a container that starts are read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The checks of all backends on this node.
pub(super) struct HealthChecks {
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<Request>,
    running: HashMap<EndpointId, RunningChecks>,
}

struct RunningChecks {
    backend: Backend,
    /// It ends when this is dropped.
    _task: JoinSet<()>,
}

/// A backend and its checks. If any of it changes, they start again.
#[derive(Clone)]
struct Backend {
    endpoint: EndpointId,
    target: Target,
    /// All addresses of its endpoint.
    addresses: Vec<IpAddr>,
    /// `None` if its service wants no checks.
    checks: Option<Checks>,
    udp_checks: Option<UdpChecks>,
    udp_ports: BTreeSet<u16>,
    awaited: Option<Awaited>,
}

impl PartialEq for Backend {
    fn eq(&self, other: &Self) -> bool {
        let identity = |Self { target, .. }: &Self| (target.netns.id, target.address);
        identity(self) == identity(other)
            && Arc::ptr_eq(&self.target.stack, &other.target.stack)
            && (&self.checks, &self.udp_checks, &self.awaited)
                == (&other.checks, &other.udp_checks, &other.awaited)
    }
}

/// The checks of one backend while they run, and what they have found.
struct Checker {
    backend: Backend,
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<Request>,
    tracker: Mutex<Option<Tracker>>,
    udp: Mutex<Option<UdpWatch>>,
}

impl HealthChecks {
    /// Returns a checker that is idle until [`HealthChecks::update`]. The event loop publishes `state`, and gets the results as
    /// `requests`.
    pub(super) fn new(state: watch::Receiver<Arc<AgentState>>, requests: mpsc::Sender<Request>) -> Self {
        Self { state, requests, running: HashMap::new() }
    }

    /// Checks the backends that are on this node now. `stack_of` returns the stack of an endpoint.
    pub(super) fn update(&mut self, mut stack_of: impl FnMut(ClientId) -> Option<Arc<Stack>>) {
        let state = Arc::clone(&self.state.borrow());
        let intent = state.member.as_ref().map(crate::node::state::MemberHandle::intent).unwrap_or_default();
        let mut before = std::mem::take(&mut self.running);
        for Attachment { endpoint, netns, .. } in state.attachments.values() {
            let Some(membership) = &endpoint.service else { continue };
            let Some(service) =
                intent.service_named(&membership.service).filter(|service| service.is_backend(endpoint))
            else {
                continue;
            };
            let Some(network) = intent.networks.get(&endpoint.network) else {
                continue;
            };
            let Some(address) = endpoint.addresses().next() else {
                continue;
            };
            let container = endpoint.container_info.as_ref();
            if container.and_then(ContainerInfo::unready).is_some() {
                continue;
            }
            let Some(stack) = stack_of((network.vni.get(), endpoint.mac.bytes())) else { continue };
            let id = endpoint.id;
            let checks = Checks::of(service, container);
            let udp_ports = health::awaited_udp_ports(service, container);
            // A check knows more than that any port is open.
            let awaited = Awaited::of_backend(service, container)
                .filter(|it| checks.is_none() || *it != Awaited::AnyPort);
            let backend = Backend {
                endpoint: id,
                target: Target { netns: netns.clone(), address, stack },
                addresses: endpoint.addresses().collect(),
                checks,
                udp_checks: UdpChecks::of(service, container),
                udp_ports,
                awaited,
            };
            let running = before.remove(&id).filter(|running| running.backend == backend);
            let running = running.unwrap_or_else(|| {
                let mut task = JoinSet::new();
                let checker = Checker {
                    backend: backend.clone(),
                    state: self.state.clone(),
                    requests: self.requests.clone(),
                    tracker: Mutex::default(),
                    udp: Mutex::default(),
                };
                task.spawn(tasks::finite("backend checks", checker.run()));
                RunningChecks { backend, _task: task }
            });
            self.running.insert(id, running);
        }
    }
}

impl Checker {
    /// Checks the backend again and again.
    async fn run(self) {
        let Backend { addresses, checks, udp_checks, awaited, .. } = &self.backend;
        if let Some(awaited) = awaited.as_ref().filter(|_| self.is_starting()) {
            self.backend.await_listeners(awaited).await;
        }
        let known = self.published();
        let now = clock::since_epoch();
        *self.udp.lock() =
            udp_checks.clone().map(|it| UdpWatch::new(it, addresses.clone(), known.as_ref(), now));
        *self.tracker.lock() = checks.clone().map(|checks| Tracker::new(checks, known));
        if checks.is_none() && self.is_starting() {
            self.backend.await_udp_ports(UDP_WAIT).await;
        }
        tokio::join!(self.check(), self.watch_udp());
    }

    async fn check(&self) {
        let Some(checks) = &self.backend.checks else { return self.send(self.health()).await };
        let mut states: Vec<_> = checks.probes.iter().map(|_| PortState::default()).collect();
        loop {
            let start = Instant::now();
            let probes = checks.probes.iter().zip(&mut states);
            let results =
                join_all(probes.map(|(it, state)| self.backend.target.check(it, checks, state))).await;
            if self.is_starting() && results.iter().any(Result::is_ok) {
                self.backend.await_udp_ports(UDP_WAIT_AFTER_CHECK).await;
            }
            let delay = self.tracker.lock().as_mut().map_or(checks.interval, |tracker| {
                tracker.record(results, clock::since_epoch());
                tracker.delay()
            });
            self.report().await;
            sleep_until(start + delay).await;
        }
    }

    async fn watch_udp(&self) {
        let target = &self.backend.target;
        while let Some(delay) = self.with_udp(|watch, now| watch.delay(now)) {
            let start = Instant::now();
            // A backend whose sockets cannot be read stays as it is.
            if let Ok(sockets) = netns::run_in(&target.netns, || Ok(backend_sockets::udp_sockets()?)).await {
                let checked = self.checked();
                let ports = self.with_udp(|watch, now| watch.look(sockets, checked.as_ref(), now));
                self.knock(ports.unwrap_or_default()).await;
                self.report().await;
            }
            sleep_until(start + delay).await;
        }
    }

    async fn knock(&self, ports: Vec<u16>) {
        if ports.is_empty() {
            return;
        }
        let target = &self.backend.target;
        let answers = join_all(ports.iter().map(|port| target.knock_udp(*port))).await;
        let results: Vec<_> =
            ports.into_iter().zip(answers).filter_map(|(port, it)| Some((port, it?))).collect();
        let refusals = netns::run_in(&target.netns, || Ok(backend_sockets::udp_refusals()?)).await.ok();
        self.with_udp(|watch, now| watch.knocked(&results, refusals, now));
    }

    fn with_udp<T>(&self, work: impl FnOnce(&mut UdpWatch, Duration) -> T) -> Option<T> {
        self.udp.lock().as_mut().map(|watch| work(watch, clock::since_epoch()))
    }

    /// Tells the event loop the backend's health, if something else is published.
    async fn report(&self) {
        let health = self.health();
        if health != self.published() {
            self.send(health).await;
        }
    }

    async fn send(&self, health: Option<Health>) {
        let Backend { endpoint, target, .. } = &self.backend;
        // The event loop ends only with the agent.
        drop(
            self.requests.send(Request::Health { endpoint: *endpoint, netns: target.netns.id, health }).await,
        );
    }

    fn health(&self) -> Option<Health> {
        let checked = self.checked();
        self.with_udp(|watch, _| watch.add_to(checked.clone())).unwrap_or(checked)
    }

    /// The health by [`Backend::checks`] alone.
    fn checked(&self) -> Option<Health> {
        self.tracker.lock().as_ref()?.health().cloned()
    }

    fn published(&self) -> Option<Health> {
        let state = self.state.borrow();
        state.attachments.get(&self.backend.endpoint)?.endpoint.service.as_ref()?.health.clone()
    }

    fn is_starting(&self) -> bool {
        self.published().is_some_and(|health| health.state == HealthState::Starting)
    }
}

impl Backend {
    async fn await_listeners(&self, awaited: &Awaited) {
        let start = Instant::now();
        while let Ok(sockets) = netns::run_in(&self.target.netns, || Ok(ports::open_ports()?)).await
            && awaited.lack(&sockets, start.elapsed()).is_some()
        {
            // Reading costs little, but a container may never listen.
            sleep((start.elapsed() / 20).clamp(POLL_INTERVAL, Duration::from_secs(1))).await;
        }
    }

    async fn await_udp_ports(&self, limit: Duration) {
        let end = Instant::now() + limit;
        while !self.udp_ports.is_empty() && Instant::now() < end {
            match netns::run_in(&self.target.netns, || Ok(ports::bound_udp_ports()?)).await {
                Ok(bound) if !bound.is_superset(&self.udp_ports) => sleep(POLL_INTERVAL).await,
                _ => break,
            }
        }
    }
}
