//! Checks the backends on this node, from the address of their network's gateway.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::{Attachment, ContainerInfo, EndpointId, HealthState, MacAddr, NetnsRef, Service};
use overlay_core::services::health::{self, Checks, Failure, Probe, Tracker};
use overlay_core::services::stand_in::Awaited;
use overlayd_kernel::{clock, netns, ports};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::stack::{Stack, TcpConnection};
use super::upstream::root_query;
use crate::eventloop::Request;
use crate::node::state::AgentState;

/// How much of an HTTP response is read, so that the backend can send it without an error.
const MAX_RESPONSE: u64 = 1 << 20;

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
    netns: NetnsRef,
    address: IpAddr,
    mac: MacAddr,
    stack: Arc<Stack>,
    /// `None` if its service wants no checks.
    checks: Option<Checks>,
    udp_ports: BTreeSet<u16>,
    awaited: Option<Awaited>,
}

impl PartialEq for Backend {
    fn eq(&self, other: &Self) -> bool {
        let identity = |backend: &Self| (backend.netns.id, backend.address, backend.mac);
        identity(self) == identity(other)
            && Arc::ptr_eq(&self.stack, &other.stack)
            && (&self.checks, &self.awaited) == (&other.checks, &other.awaited)
    }
}

impl HealthChecks {
    /// Nothing is checked before [`HealthChecks::update`]. The event loop publishes `state`, and gets the results as
    /// `requests`.
    pub(super) fn new(state: watch::Receiver<Arc<AgentState>>, requests: mpsc::Sender<Request>) -> Self {
        Self { state, requests, running: HashMap::new() }
    }

    /// Checks the backends that are on this node now. `stack_of` returns the stack of a network by its VNI.
    pub(super) fn update(&mut self, mut stack_of: impl FnMut(u32) -> Option<Arc<Stack>>) {
        let state = Arc::clone(&self.state.borrow());
        let intent = state.member.as_ref().map(crate::node::state::MemberHandle::intent).unwrap_or_default();
        let services: HashMap<_, &Service> =
            intent.services.values().map(|service| (&service.name, service)).collect();
        let mut before = std::mem::take(&mut self.running);
        for Attachment { endpoint, netns, .. } in state.attachments.values() {
            let Some(membership) = &endpoint.service else { continue };
            let (Some(service), Some(network), Some(address)) = (
                services.get(&membership.service).filter(|service| service.is_backend(endpoint)),
                intent.networks.get(&endpoint.network),
                endpoint.addresses().next(),
            ) else {
                continue;
            };
            let container = endpoint.container_info.as_ref();
            if container.and_then(ContainerInfo::unready).is_some() {
                continue;
            }
            let Some(stack) = stack_of(network.vni.get()) else { continue };
            let (id, mac, checks) = (endpoint.id, endpoint.mac, Checks::of(service, container));
            let udp_ports = health::awaited_udp_ports(service, container);
            // A check knows more than that any port is open.
            let awaited = Awaited::of_backend(&intent, service, container)
                .filter(|it| checks.is_none() || *it != Awaited::AnyPort);
            let backend = Backend {
                endpoint: id,
                netns: netns.clone(),
                address,
                mac,
                stack,
                checks,
                udp_ports,
                awaited,
            };
            let running = before.remove(&id).filter(|running| running.backend == backend);
            let running = running.unwrap_or_else(|| {
                let mut task = JoinSet::new();
                task.spawn(backend.clone().run(self.state.clone(), self.requests.clone()));
                RunningChecks { backend, _task: task }
            });
            self.running.insert(id, running);
        }
    }
}

impl Backend {
    /// Checks the backend again and again, and reports its health if something else is published.
    async fn run(self, state: watch::Receiver<Arc<AgentState>>, requests: mpsc::Sender<Request>) {
        let published = || {
            let state = state.borrow();
            state.attachments.get(&self.endpoint)?.endpoint.service.as_ref()?.health.clone()
        };
        let report = async |health| {
            let report = Request::Health { endpoint: self.endpoint, netns: self.netns.id, health };
            requests.send(report).await
        };
        let is_starting = || published().is_some_and(|health| health.state == HealthState::Starting);
        if let Some(awaited) = self.awaited.as_ref().filter(|_| is_starting()) {
            self.await_listeners(awaited).await;
        }
        let Some(checks) = &self.checks else {
            if is_starting() {
                self.await_udp_ports(UDP_WAIT).await;
            }
            drop(report(None).await);
            return;
        };
        let mut tracker = Tracker::new(checks.clone(), published());
        loop {
            let start = Instant::now();
            let results = join_all(checks.probes.iter().map(|probe| self.check(probe, checks))).await;
            if is_starting() && results.iter().any(Result::is_ok) {
                self.await_udp_ports(UDP_WAIT_AFTER_CHECK).await;
            }
            tracker.record(results, clock::since_epoch());
            if tracker.health() != published().as_ref() && report(tracker.health().cloned()).await.is_err() {
                return;
            }
            sleep_until(start + tracker.delay()).await;
        }
    }

    async fn await_listeners(&self, awaited: &Awaited) {
        let start = Instant::now();
        while let Ok(sockets) = netns::run_in(&self.netns, || Ok(ports::open_ports())).await
            && awaited.lack(&sockets, start.elapsed()).is_some()
        {
            // Reading costs little, but a container may never listen.
            sleep((start.elapsed() / 20).clamp(POLL_INTERVAL, Duration::from_secs(1))).await;
        }
    }

    async fn await_udp_ports(&self, limit: Duration) {
        let end = Instant::now() + limit;
        while !self.udp_ports.is_empty() && Instant::now() < end {
            match netns::run_in(&self.netns, || Ok(ports::bound_udp_ports())).await {
                Ok(bound) if !bound.is_superset(&self.udp_ports) => sleep(POLL_INTERVAL).await,
                _ => break,
            }
        }
    }

    async fn check(&self, probe: &Probe, checks: &Checks) -> Result<(), Failure> {
        match probe {
            Probe::Published(port) | Probe::Connect(port) => self.connect(*port, checks).await.map(drop),
            Probe::Http { port, path } => {
                let mut connection = self.connect(*port, checks).await?;
                let what = format!("GET {path} on port {port}");
                let status = timeout(checks.timeout, self.http_status(&mut connection, *port, path)).await;
                let mut rest = connection.take(MAX_RESPONSE);
                drop(timeout(checks.timeout, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await);
                match status {
                    Ok(Some(200..400)) => Ok(()),
                    Ok(Some(status)) => Err(failure(format!("{what}: status {status}"))),
                    Ok(None) => Err(failure(format!("{what}: the answer is not HTTP"))),
                    Err(_) => Err(failure(format!("{what}: no answer in {} s", checks.timeout.as_secs()))),
                }
            }
            Probe::Dns(port) => {
                let query = root_query();
                let message = query.to_vec().map_err(|error| failure(error.to_string()))?;
                let to = SocketAddr::new(self.address, *port);
                let reply = timeout(checks.timeout, self.stack.ask(to, self.mac.bytes(), &message)).await;
                let is_reply = |reply: &[u8]| reply.get(..2) == Some(&query.id.to_be_bytes()[..]);
                match reply {
                    Ok(Ok(reply)) if is_reply(&reply) => Ok(()),
                    Ok(_) => Err(failure(format!("UDP port {port}: the answer is not DNS"))),
                    Err(_) => {
                        let seconds = checks.timeout.as_secs();
                        Err(failure(format!("UDP port {port}: no answer to a DNS query in {seconds} s")))
                    }
                }
            }
        }
    }

    async fn connect(&self, port: u16, checks: &Checks) -> Result<TcpConnection, Failure> {
        let to = SocketAddr::new(self.address, port);
        match timeout(checks.timeout, self.stack.connect(to, self.mac.bytes())).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(_)) => {
                Err(Failure { cause: format!("TCP port {port} refuses connections"), is_refusal: true })
            }
            Err(_) => {
                let seconds = checks.timeout.as_secs();
                Err(failure(format!("TCP port {port} accepts no connection in {seconds} s")))
            }
        }
    }

    /// Asks for a path, and returns the status code.
    async fn http_status(&self, connection: &mut TcpConnection, port: u16, path: &str) -> Option<u16> {
        let host = SocketAddr::new(self.address, port);
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: overlay-health\r\nConnection: close\r\n\r\n"
        );
        connection.write_all(request.as_bytes()).await.ok()?;
        // As in "HTTP/1.1 200 OK".
        let mut start = [0; 12];
        connection.read_exact(&mut start).await.ok()?;
        str::from_utf8(&start).ok()?.strip_prefix("HTTP/1.")?.get(2..)?.parse().ok()
    }
}

const fn failure(cause: String) -> Failure {
    Failure { cause, is_refusal: false }
}
