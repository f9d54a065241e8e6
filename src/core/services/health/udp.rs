//! Finds the closed UDP ports of a backend.
//!
//! No datagram suits all programs, so a port that has a socket gets none. A port without one may still be served, by NAT in the
//! container. So it gets a *knock*, an empty datagram, and is closed if the backend's kernel refuses that.
//!
//! Some programs open a UDP port only when a client has asked for it over TCP, as iperf3 does. Such an *occasional* port, and
//! any that the service does not publish, gets a knock only while the backend refuses real clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{ContainerInfo, Health, HealthCheck, HealthState, PortFaults, Protocol, Publish};

use super::{START_INTERVAL, checked_port};
use crate::cluster::model::Service;
use crate::services::stand_in::Awaited;

/// A port that is still closed so long after the backend has passed a check of a TCP port is occasional.
const OPENING_TIME: Duration = Duration::from_secs(1);

/// Clients are refused if two looks within this time find new refusals. One may find the last datagrams of an exchange.
const REFUSAL_WINDOW: Duration = Duration::from_secs(10);

/// The time until the next knock while the sockets stay the same: at a closed port, and at one that a program may serve.
const KNOCK_CLOSED: Duration = Duration::from_secs(10);
const KNOCK_SERVED: Duration = Duration::from_secs(60);

/// A port counts as served after so many knocks in a row that nobody refuses. One may be lost.
const UNREFUSED_KNOCKS: u32 = 2;

/// The longest time between two looks at a backend that has no UDP port.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// How the UDP ports of a service's backends are watched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UdpChecks {
    /// The targets of the published ports, without ranges.
    published: BTreeSet<u16>,
    /// Whether the other ports count, which clients of the virtual address may ask. Those of a range come and go.
    watches_others: bool,
    /// Whether TCP ports are checked, too.
    has_tcp: bool,
    interval: Duration,
    start_period: Duration,
}

impl UdpChecks {
    /// Returns `None` if the user has chosen a check, which counts for all ports.
    pub fn of(service: &Service, container: Option<&ContainerInfo>) -> Option<Self> {
        let is_udp_range = |port: &Publish| {
            port.protocol() == Protocol::Udp && port.targets().first() != port.targets().last()
        };
        (service.options.health == HealthCheck::Ports).then(|| Self {
            published: served(service, container).filter_map(watched_port).collect(),
            watches_others: !served(service, container).any(is_udp_range),
            has_tcp: served(service, container).any(|port| checked_port(port).is_some()),
            interval: service.options.health_interval.duration(),
            start_period: service.options.health_start_period.duration(),
        })
    }
}

/// The published ports that lead to this container.
pub(super) fn served<'a>(
    service: &'a Service,
    container: Option<&'a ContainerInfo>,
) -> impl Iterator<Item = &'a Publish> {
    let declaration = container.and_then(|container| container.declaration.as_ref());
    service.publish.iter().filter(move |port| service.leads_to(port, declaration))
}

/// The backend's UDP port that is watched for a published port.
pub(super) fn watched_port(port: &Publish) -> Option<u16> {
    let targets = port.targets();
    (port.protocol() == Protocol::Udp && targets.first() == targets.last()).then_some(targets.first())
}

/// What a look into a backend's network namespace finds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UdpSockets {
    /// The addresses and ports of the sockets that wait for any client.
    pub unconnected: BTreeSet<(IpAddr, u16)>,
    /// Those of the sockets with a fixed peer.
    pub connected: BTreeSet<(IpAddr, u16)>,
    /// Whether a raw socket or a packet socket gets datagrams. The kernel refuses them although a program may answer.
    pub has_raw_socket: bool,
    /// How many datagrams have come for ports without a socket.
    pub refusals: u64,
}

/// What has become of a knock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knock {
    /// A program or a listener has answered.
    Answered,
    /// The backend's kernel has refused it.
    Refused,
    /// Nothing has come back.
    Unanswered,
}

/// Follows the UDP ports of one backend. All times count from the Unix epoch.
#[derive(Debug)]
pub struct UdpWatch {
    checks: UdpChecks,
    /// The endpoint's addresses.
    addresses: Vec<IpAddr>,
    started: Duration,
    /// When the backend first passed a check of a TCP port.
    serves_since: Option<Duration>,
    ports: BTreeMap<u16, Port>,
    /// The latest look, and the number of knocks since then.
    sockets: Option<UdpSockets>,
    knocks: u64,
    /// The closed ports, and since when there are any.
    verdict: Option<(PortFaults, u64)>,
}

#[derive(Debug, Default)]
struct Port {
    has_socket: bool,
    had_socket: bool,
    is_occasional: bool,
    is_closed: bool,
    /// The latest look that found new refusals while the port had no socket.
    refused_at: Option<Duration>,
    unrefused_knocks: u32,
    next_knock: Duration,
}

impl UdpWatch {
    /// Starts with what is known about the backend.
    pub fn new(checks: UdpChecks, addresses: Vec<IpAddr>, health: Option<&Health>, now: Duration) -> Self {
        let PortFaults { closed_udp, awaited_udp, .. } =
            health.map(|health| health.faults.clone()).unwrap_or_default();
        let others = closed_udp.iter().filter(|_| checks.watches_others);
        let known = |number: &u16| {
            let is_closed = closed_udp.contains(number);
            let had_socket = is_closed && !awaited_udp.contains(number);
            let is_occasional = !checks.published.contains(number);
            (*number, Port { had_socket, is_occasional, is_closed, ..Port::default() })
        };
        let ports = checks.published.iter().chain(others).map(known).collect();
        let since = health.map_or(now.as_secs(), |health| health.since);
        // A restart of the agent does not begin another start period.
        let started = if awaited_udp.is_empty() { now } else { Duration::from_secs(since) };
        let mut watch = Self {
            checks,
            addresses,
            started,
            serves_since: None,
            ports,
            sockets: None,
            knocks: 0,
            verdict: None,
        };
        watch.verdict = watch.faults(now).map(|faults| (faults, since));
        watch
    }

    /// The time until the next look.
    pub fn delay(&self, now: Duration) -> Duration {
        let interval = self.checks.interval;
        if self.ports.is_empty() {
            (now.saturating_sub(self.started) / 2).min(IDLE_INTERVAL).max(interval)
        } else if !self.checks.has_tcp && self.ports.values().any(|port| self.is_awaited(port, now)) {
            interval.min(START_INTERVAL)
        } else {
            interval
        }
    }

    /// Takes a look at the backend's sockets, and returns the ports to knock at. `checked` is its health by its TCP ports.
    pub fn look(&mut self, sockets: UdpSockets, checked: Option<&Health>, now: Duration) -> Vec<u16> {
        if self.checks.has_tcp && checked.is_some_and(|health| health.state == HealthState::Healthy) {
            self.serves_since.get_or_insert(now);
        }
        let is_late = self.serves_since.is_some_and(|since| now >= since + OPENING_TIME);
        let before = self.sockets.take();
        let has_refused = before.as_ref().is_some_and(|it| sockets.refusals > it.refusals + self.knocks);
        // The program behind a rule of NAT may have come or gone.
        let have_changed = before.is_none_or(|it| it.unconnected != sockets.unconnected);
        let listening = self.reached(&sockets.unconnected);
        let open = &listening | &self.reached(&sockets.connected);
        if self.checks.watches_others {
            self.learn(&listening);
        }
        let mut knocks = Vec::new();
        for (number, port) in &mut self.ports {
            let was_open = std::mem::replace(&mut port.has_socket, open.contains(number));
            port.had_socket |= port.has_socket;
            port.is_occasional |= is_late && !port.had_socket;
            // A port that has had a socket needs one, also while somebody runs tcpdump.
            if port.has_socket || sockets.has_raw_socket && !port.had_socket {
                port.is_closed = false;
                port.refused_at = None;
                port.unrefused_knocks = 0;
                port.next_knock = Duration::ZERO;
                continue;
            }
            let refuses_clients = has_refused
                && !was_open
                && port.refused_at.replace(now).is_some_and(|at| now <= at + REFUSAL_WINDOW);
            let is_expected = !port.is_occasional && (port.had_socket || !self.checks.has_tcp);
            if have_changed {
                port.next_knock = Duration::ZERO;
            }
            if (port.is_closed || is_expected || refuses_clients) && now >= port.next_knock {
                knocks.push(*number);
            }
        }
        self.sockets = Some(sockets);
        self.knocks = knocks.len() as u64;
        self.conclude(now);
        knocks
    }

    /// Takes the results of the knocks that could be made, and [`UdpSockets::refusals`] after them, if that is known.
    pub fn knocked(&mut self, results: &[(u16, Knock)], refusals: Option<u64>, now: Duration) {
        // A firewall or a rate limit may keep the kernel from saying what it counts.
        let before = self.sockets.as_ref().map(|sockets| sockets.refusals);
        let are_counted = before.zip(refusals).is_some_and(|(before, after)| after >= before + self.knocks);
        for (number, knock) in results {
            let Some(port) = self.ports.get_mut(number) else { continue };
            let is_counted = are_counted && (port.had_socket || port.is_closed);
            if *knock == Knock::Refused || *knock == Knock::Unanswered && is_counted {
                port.is_closed = true;
                port.unrefused_knocks = 0;
                port.next_knock = now + KNOCK_CLOSED;
                continue;
            }
            port.unrefused_knocks += 1;
            if *knock == Knock::Answered || port.unrefused_knocks >= UNREFUSED_KNOCKS {
                port.is_closed = false;
                port.unrefused_knocks = 0;
                port.next_knock = now + KNOCK_SERVED;
            }
        }
        self.conclude(now);
    }

    /// Adds the closed ports to the health by the TCP ports, which a backend without such ports does not have.
    pub fn add_to(&self, checked: Option<Health>) -> Option<Health> {
        let Some((udp, since)) = &self.verdict else { return checked };
        let health = checked.unwrap_or(Health { state: HealthState::Healthy, ..Health::starting(*since) });
        if health.state == HealthState::Starting {
            return Some(health);
        }
        Some(Health { faults: PortFaults { silent: health.faults.silent, ..udp.clone() }, ..health })
    }

    /// The ports of those sockets that clients reach.
    fn reached(&self, sockets: &BTreeSet<(IpAddr, u16)>) -> BTreeSet<u16> {
        let is_reached = |address: &IpAddr| address.is_unspecified() || self.addresses.contains(address);
        sockets.iter().filter(|(address, _)| is_reached(address)).map(|(_, port)| *port).collect()
    }

    /// Watches the ports on which the backend listens, too. Those that the kernel has chosen belong to clients.
    fn learn(&mut self, listening: &BTreeSet<u16>) {
        let published = &self.checks.published;
        let limit = published.len().max(PortFaults::MAX_PORTS);
        if self.ports.len() >= limit {
            self.ports.retain(|number, port| port.has_socket || port.is_closed || published.contains(number));
        }
        for number in listening.range(..Awaited::FIRST_EPHEMERAL) {
            if self.ports.len() < limit {
                self.ports.entry(*number).or_insert(Port { is_occasional: true, ..Port::default() });
            }
        }
    }

    fn is_awaited(&self, port: &Port, now: Duration) -> bool {
        !port.had_socket && now < self.started + self.checks.start_period
    }

    fn faults(&self, now: Duration) -> Option<PortFaults> {
        let closed = |is_awaited| -> BTreeSet<u16> {
            let ports = self.ports.iter();
            let ports = ports.filter(|(_, port)| port.is_closed && self.is_awaited(port, now) == is_awaited);
            ports.map(|(number, _)| *number).take(PortFaults::MAX_PORTS).collect()
        };
        let (awaited_udp, silent) = (closed(true), BTreeSet::new());
        let closed_udp = &closed(false) | &awaited_udp;
        (!closed_udp.is_empty()).then_some(PortFaults { silent, closed_udp, awaited_udp })
    }

    fn conclude(&mut self, now: Duration) {
        let since = self.verdict.as_ref().map_or(now.as_secs(), |(_, since)| *since);
        self.verdict = self.faults(now).map(|faults| (faults, since));
    }
}
