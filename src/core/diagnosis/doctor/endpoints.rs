//! What a node observes inside the network namespace of an endpoint, and which of that is a symptom.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use overlay_api::model::{ContainerState, Endpoint, Health, HealthCheck, HealthState, NodeId, Protocol};
use overlay_api::model::{Direction, MacAddr, PolicyMode, PortFaults};
use overlay_api::text::Hinted;

use super::drops::changed_mac;
use super::kinds::FindingKind;
use super::symptoms::{shown_by, symptom};
use super::text::list;
use crate::addresses::wanted_egress_ip;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Network, Service};
use crate::policies::{Identity, Selection};
use crate::services::health::{Checks, Probe};

/// The seconds that a backend may take to open its ports, however short its start period is.
const START_GRACE: u64 = 5;

/// Where Docker's own resolver listens in each container.
const DOCKER_DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

const LOOK_AT_LOG: &str = "look at the container's log; `overlayctl service ps` shows all backends";
const REPAIR: &str =
    "run `overlayctl doctor --repair`, unless a program in the container has done this on purpose";

/// What a node has observed of one of its endpoints.
#[derive(Debug, Clone)]
pub enum EndpointObservation {
    /// Its network namespace does not exist. This is its name, for users.
    Missing(String),
    /// The agent has detached it, because its address was given away.
    Evicted,
    /// Its network namespace exists.
    Present {
        /// The endpoint's interface.
        interface: Interface,
        /// The sockets that wait for clients, if the endpoint is a backend.
        listeners: Vec<Listener>,
    },
}

/// The interface of an endpoint, as the kernel has it.
#[derive(Debug, Clone, Default)]
pub struct Interface {
    /// Whether it is up.
    pub is_up: bool,
    /// Its MAC address, if that is known.
    pub mac: Option<MacAddr>,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// The destinations of the routes through it.
    pub routes: Vec<IpNet>,
    /// Whether the namespace has a default route, through any interface.
    pub has_default_route: bool,
    /// Whether one leads through this interface.
    pub routes_by_default: bool,
    /// The destinations of the namespace's other routes, but for default routes.
    pub other_routes: Vec<IpNet>,
    /// Its MTU.
    pub mtu: u32,
    /// The MTU of its end on the host, which is the network's.
    pub network_mtu: u32,
    /// The namespace's interfaces that have no end on the host, where a policy could be enforced.
    pub unguardable: Vec<String>,
}

/// A socket that waits for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    /// Its protocol.
    pub protocol: Protocol,
    /// The address that it is bound to.
    pub address: IpAddr,
    /// Its port.
    pub port: u16,
}

impl EndpointObservation {
    /// What is wrong with an endpoint of the node `me`: the first of the worst faults on a packet's way to its program.
    /// `now` is in seconds since the Unix epoch.
    pub fn symptom(&self, intent: &Intent, me: NodeId, endpoint: &Endpoint, now: u64) -> Option<Symptom> {
        let network = intent.networks.get(&endpoint.network)?;
        let found = match self {
            Self::Evicted => Some(evicted(network, endpoint)),
            Self::Missing(netns) => Some(missing(netns)),
            Self::Present { interface, listeners } => rejected(intent, me, network, endpoint)
                .into_iter()
                .chain(interface.symptom(network, endpoint))
                .chain(interface.own_settings(network, endpoint))
                .chain(interface.published_internally(intent, endpoint))
                .map(|symptom| Symptom { network: Some(network.name.to_string()), ..symptom })
                .chain(interface.closed_by_policy(intent, endpoint))
                .chain(without_egress_ip(intent, endpoint))
                .chain(of_backend(intent, me, endpoint, listeners, now))
                .min_by_key(|symptom| Reverse(symptom.severity)),
        };
        found.map(|symptom| Symptom { endpoints: vec![endpoint.name.to_string()], ..symptom })
    }

    /// Whether the interface is not as the agent has made it.
    pub fn needs_repair(&self, intent: &Intent, endpoint: &Endpoint) -> bool {
        let Self::Present { interface, .. } = self else { return false };
        intent
            .networks
            .get(&endpoint.network)
            .is_some_and(|network| interface.symptom(network, endpoint).is_some())
    }
}

fn missing(netns: &str) -> Symptom {
    let texts = [
        "the network namespace of an endpoint does not exist",
        "that endpoint, which keeps its name and addresses",
        "create the namespace again, or run `overlayctl endpoint detach NAME` there",
    ];
    Symptom {
        evidence: vec![format!("{netns} does not exist")],
        ..symptom(FindingKind::NamespaceMissing, texts)
    }
}

fn evicted(network: &Network, endpoint: &Endpoint) -> Symptom {
    let name = &network.name;
    let texts: [&str; 3] = match endpoint.is_of_host() {
        true => [
            "the host's address in an exposed network was given away while this ephemeral worker was removed",
            &format!("{name} is no longer exposed there"),
            &format!("run `overlayctl network expose {name}` there again, with its former `--allow-from`"),
        ],
        false => [
            "a container's address was given away while this ephemeral worker was removed",
            &format!("that container is no longer in {name}"),
            "restart the container, or attach its namespace again",
        ],
    };
    Symptom {
        evidence: endpoint.addresses().map(|address| format!("{} had {address}", endpoint.name)).collect(),
        ..symptom(FindingKind::EndpointEvicted, texts)
    }
}

/// Returns the symptom of an endpoint with an ungranted claim. Only the endpoint's own node looks: another one may hear of an
/// endpoint before it hears of the grant.
fn rejected(intent: &Intent, me: NodeId, network: &Network, endpoint: &Endpoint) -> Option<Symptom> {
    // A host that is no member has a symptom of its own. So has one that gets no grant because of a constraint.
    let may_have_grants = intent.nodes.contains_key(&me) && intent.admits(me, network.id);
    let claim = intent.ungranted_claims(me, endpoint).next().filter(|_| may_have_grants)?;
    let texts = [
        "an endpoint has an address that is reserved, or that the managers have not granted",
        &format!("the other nodes ignore that container in {}", network.name),
        "restart the container, or detach the endpoint and attach it again, without that address",
    ];
    Some(Symptom {
        evidence: vec![format!("{} has {claim}", endpoint.name)],
        ..symptom(FindingKind::EndpointRejected, texts)
    })
}

/// The symptom of a container that is to leave from a floating address which does not exist.
pub fn without_egress_ip(intent: &Intent, endpoint: &Endpoint) -> Option<Symptom> {
    let egress = wanted_egress_ip(&[endpoint], intent).filter(|it| intent.egress_address(it).is_err())?;
    let name = &egress.0;
    let texts = [
        &format!("a container is to leave from the floating IP {name:?}, which does not exist"),
        "that container reaches nothing outside the cluster",
        "create it with `overlayctl address create`, or correct the label overlay.egress",
    ];
    Some(symptom(FindingKind::EgressMissing, texts))
}

impl Interface {
    fn closed_by_policy(&self, intent: &Intent, endpoint: &Endpoint) -> Option<Symptom> {
        let selection = (!self.unguardable.is_empty() && !endpoint.is_of_host())
            .then(|| Selection::of(&Identity::of([endpoint], intent), intent))?;
        let is_enforced = [Direction::In, Direction::Out]
            .into_iter()
            .any(|it| selection.mode(it) == Some(PolicyMode::Enforce));
        let texts = [
            "a container has an interface of macvlan or ipvlan, which policies cannot judge",
            if is_enforced {
                "that interface is closed"
            } else {
                "its connections are not recorded, and an enforced policy will close it"
            },
            "take the container out of that network, or leave it out of the policy with a condition such as service!=NAME",
        ];
        selection.is_watched().then(|| Symptom {
            evidence: vec![format!("{} has {}", endpoint.name, self.unguardable.join(", ").escape_debug())],
            ..symptom(FindingKind::InterfaceUnguarded, texts)
        })
    }

    /// The symptom of a route or an MTU that a program in the container has set. A repair leaves both alone.
    fn own_settings(&self, network: &Network, endpoint: &Endpoint) -> Option<Symptom> {
        let Self { mtu, network_mtu, .. } = self;
        let name = &endpoint.name;
        let is_within = |route: &&IpNet| {
            network
                .subnets
                .iter()
                .any(|it| it.net.contains(*route) && it.net.prefix_len() < route.prefix_len())
        };
        let routes = self.other_routes.iter().filter(is_within).filter(|_| !endpoint.is_of_host());
        let texts = [
            &format!("a route in a container leads a part of the subnet of {} elsewhere", network.name),
            "that container and the containers with those addresses do not reach each other",
            "remove the route in the container, or give its VPN other addresses",
        ];
        let of_routes = routes.map(|route| format!("{name} has a route of its own to {route}"));
        let of_mtu =
            (mtu > network_mtu).then(|| format!("{name} has the MTU {mtu}, and its network {network_mtu}"));
        shown_by(of_routes, symptom(FindingKind::ContainerRoute, texts)).or_else(|| {
            let texts = [
                "a container has raised its MTU above that of its network",
                "its large packets are lost",
                &format!("set the MTU of its interface to {network_mtu} again"),
            ];
            shown_by(of_mtu, symptom(FindingKind::ContainerMtu, texts))
        })
    }

    fn published_internally(&self, intent: &Intent, endpoint: &Endpoint) -> Option<Symptom> {
        let service = intent.service_of(endpoint)?;
        let Hinted { cause, hint, .. } = intent.unanswerable(service).filter(|_| !self.routes_by_default)?;
        let found = symptom(
            FindingKind::PublishedInternally,
            [&cause, &format!("the clients of {}", service.name), &hint],
        );
        Some(Symptom { service: Some(service.name.to_string()), ..found })
    }

    fn symptom(&self, network: &Network, endpoint: &Endpoint) -> Option<Symptom> {
        let cut_off = format!("that container reaches nobody in {}, and nobody reaches it", network.name);
        if !self.is_up {
            return Some(symptom(
                FindingKind::InterfaceDown,
                ["the interface of a container is down", &cut_off, REPAIR],
            ));
        }
        let lacks = network.interface_addresses(endpoint).into_iter().filter_map(|net| {
            if !self.addresses.contains(&net.addr()) {
                return Some(format!("{} lacks the address {net}", endpoint.name));
            }
            let is_routed = self.routes.iter().any(|route| route.contains(&net.trunc()));
            (!is_routed).then(|| format!("{} lacks the route to {}", endpoint.name, net.trunc()))
        });
        let text = "the interface of a container has lost an address or a route";
        let evidence: Vec<String> = lacks.collect();
        if !evidence.is_empty() {
            return Some(Symptom {
                evidence,
                ..symptom(FindingKind::InterfaceChanged, [text, &cut_off, REPAIR])
            });
        }
        if let Some(symptom) = changed_mac(self.mac, endpoint, &cut_off) {
            return Some(symptom);
        }
        let texts = [
            "a container has no default route",
            "that container reaches nothing outside its networks",
            REPAIR,
        ];
        let kind = FindingKind::InterfaceChanged;
        (!self.has_default_route && !network.default_gateways(endpoint).is_empty())
            .then(|| Symptom { severity: kind.severity_unless(true), ..symptom(kind, texts) })
    }
}

fn of_backend(
    intent: &Intent,
    me: NodeId,
    endpoint: &Endpoint,
    listeners: &[Listener],
    now: u64,
) -> Option<Symptom> {
    let membership = endpoint.service.as_ref().filter(|membership| membership.primary.is_none())?;
    let service = intent.service_named(&membership.service).filter(|service| service.is_backend(endpoint))?;
    let container = endpoint.container_info.as_ref();
    let health = membership.health.as_ref();
    let starts_since =
        health.filter(|health| health.state == HealthState::Starting).map(|health| health.since);
    let start_period = u64::from(service.options.health_start_period.0);
    // A program that starts may have opened only a port for its management, or listen on loopback until it has set itself up.
    // Docker ends the start period of a container's own health check.
    if !intent.is_active(service, endpoint.id, me)
        || container.is_some_and(|it| it.state == ContainerState::Stopping)
        || container.is_some_and(|it| it.health == Some(HealthState::Starting))
        || starts_since.is_some_and(|since| now < since + start_period.max(START_GRACE))
    {
        return None;
    }
    let failing =
        health.filter(|health| health.state == HealthState::Unhealthy || !health.closed_ports.is_empty());
    let wanted = wanted_ports(service, endpoint);
    // A port may pass its check without a socket, by NAT in the container.
    let passes = |(protocol, port): &&(Protocol, u16)| {
        let is_open = |it: &Health| it.state == HealthState::Healthy && !it.closed_ports.contains(port);
        let is_checked = *protocol == Protocol::Tcp && service.options.health == HealthCheck::Ports
            || checked_ports(service, endpoint).any(|it| it == (*protocol, *port));
        is_checked && health.is_some_and(is_open)
    };
    // Until its start period ends, a program may have opened only some of its ports.
    let is_early = health.is_some_and(|it| it.state == HealthState::Healthy && now < it.since + start_period);
    let PortFaults { silent, closed_udp, awaited_udp } = PortFaults::of(endpoint);
    let may_open = |(protocol, port): &&(Protocol, u16)| match protocol {
        Protocol::Udp if closed_udp.contains(port) => awaited_udp.contains(port),
        _ => is_early,
    };
    let doubtful = || wanted.iter().filter(|port| !passes(port) && !may_open(port));
    let misplaced = doubtful().find_map(|port| misplaced(service, endpoint, *port, &wanted, listeners));
    let deaf = || {
        let has_socket = |port: &&_| listeners.iter().any(|it| (it.protocol, it.port) == **port);
        let (protocol, port) = doubtful().find(|port| starts_since.is_none() && !has_socket(port))?;
        let text = format!("in a backend of {}, nothing listens on port {port}/{protocol}", service.name);
        let affected = format!("the clients of {} that get this backend", service.name);
        Some(symptom(FindingKind::BackendUnhealthy, [&text, &affected, LOOK_AT_LOG]))
    };
    let unhealthy = || {
        let error = failing.filter(|_| starts_since.is_none() && !is_early)?.describe();
        let text = format!("a backend of {} fails its checks", service.name);
        let affected = if silent.is_empty() {
            format!("{} has one backend less; without any, it refuses its clients", service.name)
        } else {
            format!(
                "{} has one backend less; without enough others, this one leaves clients waiting",
                service.name
            )
        };
        let evidence = error.iter().map(|error| format!("{}: {error}", endpoint.name)).collect();
        Some(Symptom { evidence, ..symptom(FindingKind::BackendUnhealthy, [&text, &affected, LOOK_AT_LOG]) })
    };
    let since = failing.filter(|health| health.state != HealthState::Healthy).map(|health| health.since);
    misplaced.or_else(unhealthy).or_else(deaf).map(|symptom| Symptom {
        service: Some(service.name.to_string()),
        since,
        ..symptom
    })
}

/// The single ports to which clients and checks are sent. Programs open the ports of a range only when they need them.
fn wanted_ports(service: &Service, endpoint: &Endpoint) -> BTreeSet<(Protocol, u16)> {
    let served = service.publish.iter().filter(|port| service.leads_to(port, endpoint.declaration()));
    let single = served.filter(|port| port.targets().first() == port.targets().last());
    single
        .map(|port| (port.protocol(), port.targets().first()))
        .chain(checked_ports(service, endpoint))
        .collect()
}

fn checked_ports(service: &Service, endpoint: &Endpoint) -> impl Iterator<Item = (Protocol, u16)> {
    let checked =
        Checks::of(service, endpoint.container_info.as_ref()).into_iter().flat_map(|checks| checks.probes);
    checked.map(|probe| match probe {
        Probe::Published(port) | Probe::Connect(port) | Probe::Http { port, .. } => (Protocol::Tcp, port),
        Probe::Dns(port) => (Protocol::Udp, port),
    })
}

/// Finds out where the program listens, if not where packets for this port arrive.
fn misplaced(
    service: &Service,
    endpoint: &Endpoint,
    (protocol, port): (Protocol, u16),
    wanted: &BTreeSet<(Protocol, u16)>,
    listeners: &[Listener],
) -> Option<Symptom> {
    let own = || listeners.iter().filter(|it| it.protocol == protocol && it.address != DOCKER_DNS);
    let is_reached =
        |it: &Listener| it.address.is_unspecified() || endpoint.addresses().any(|own| own == it.address);
    if own().any(|it| it.port == port && is_reached(it)) {
        return None;
    }
    let name = &service.name;
    let affected = format!("clients of {name} on port {port}/{protocol}");
    if let Some(Listener { address, .. }) = own().find(|it| it.port == port) {
        let text = format!("a backend of {name} listens on port {port}/{protocol} only at {address}");
        let hint = "let the program listen on 0.0.0.0, or on :: for IPv6 too";
        return Some(symptom(FindingKind::BackendWrongAddress, [&text, &affected, hint]));
    }
    let others: BTreeSet<u16> =
        own().map(|it| it.port).filter(|port| !wanted.contains(&(protocol, *port))).collect();
    let others = Vec::from_iter(others);
    let text =
        format!("a backend of {name} listens on port {}, not on its target {port}/{protocol}", list(&others));
    let hint = format!(
        "make {} the target of the published port, or let the program listen on {port}",
        others.first()?
    );
    Some(symptom(FindingKind::BackendWrongPort, [&text, &affected, &hint]))
}
