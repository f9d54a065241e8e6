//! The changes between two states of the cluster, each with its reason as far as the states show it, and the recent ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use overlay_api::model::{ContainerState, Endpoint, HealthState, NodeId};
use overlay_api::text::shorten;
use overlay_api::{EncryptionState, Event, EventKind};

use crate::cluster::facts::{NodeView, Presence, View};
use crate::cluster::intent::{Change, Intent, SharedMap};
use crate::cluster::model::{Node, Service};
use crate::diagnosis::redact;
use crate::services::manifest::{network_changes, service_changes};

/// The maximum length of the settings in an event.
const MAX_MESSAGE: usize = 400;

/// The cluster as one node knows it at one moment.
#[derive(Debug, Clone, Default)]
pub struct ClusterState {
    /// The intent.
    pub intent: Arc<Intent>,
    /// The facts.
    pub view: Arc<View>,
}

/// The recent changes, oldest first.
#[derive(Debug, Default)]
pub struct History {
    events: VecDeque<Event>,
    /// The time from which on no change is missing, in milliseconds since the Unix epoch.
    complete_from: u64,
}

impl History {
    /// The number of changes that are kept.
    pub const CAPACITY: usize = 10_000;

    /// A history that starts at this time, in milliseconds since the Unix epoch.
    pub const fn new(now_ms: u64) -> Self {
        Self { events: VecDeque::new(), complete_from: now_ms }
    }

    /// Adds a change. The oldest one goes if there is no room.
    pub fn push(&mut self, event: Event) {
        if self.events.len() == Self::CAPACITY
            && let Some(oldest) = self.events.pop_front()
        {
            self.complete_from = oldest.time_ms;
        }
        self.events.push_back(event);
    }

    /// The changes from a time on.
    pub fn since(&self, time_ms: u64) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(move |event| event.time_ms >= time_ms)
    }

    /// A notice if changes from this time on may be missing.
    pub fn gap(&self, time_ms: u64) -> Option<Event> {
        let cause = match self.events.len() {
            Self::CAPACITY => format!("the agent keeps the last {}", Self::CAPACITY),
            _ => "the agent has followed the cluster since this time".to_owned(),
        };
        let message = format!("earlier changes are unknown: {cause}");
        (time_ms < self.complete_from).then(|| Event::new(self.complete_from, EventKind::Notice, message))
    }
}

impl ClusterState {
    /// The changes from this state to a later one. Only what differs costs time.
    pub fn changes_to(&self, new: &Self, time_ms: u64) -> Vec<Event> {
        let mut changes = Changes { old: self, new, time_ms, events: Vec::new() };
        if !Arc::ptr_eq(&self.intent, &new.intent) {
            changes.members();
            changes.encryption();
            changes.networks();
            changes.services();
        }
        if !Arc::ptr_eq(&self.view, &new.view) {
            changes.facts();
        }
        changes.events
    }
}

struct Changes<'a> {
    old: &'a ClusterState,
    new: &'a ClusterState,
    time_ms: u64,
    events: Vec<Event>,
}

/// The old and the new value of each key of either map.
fn pairs<'a, K: Ord, V>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let gone = old.iter().filter(|(key, _)| !new.contains_key(key));
    let gone = gone.map(|(key, value)| (key, Some(value), None));
    gone.chain(new.iter().map(|(key, value)| (key, old.get(key), Some(value))))
}

/// The old and the new value of each key at which two shared maps differ.
fn changed<'a, K: Ord, V: Eq>(old: &'a SharedMap<K, V>, new: &'a SharedMap<K, V>) -> Vec<Change<'a, K, V>> {
    let mut changes = Vec::from_iter(new.changes_since(old));
    changes.sort_by_key(|(_, _, new)| new.is_some());
    changes
}

impl Changes<'_> {
    fn add(&mut self, message: String, describe: impl FnOnce(&mut Event)) {
        let mut event = Event::new(self.time_ms, EventKind::Change, message);
        describe(&mut event);
        self.events.push(event);
    }

    fn hostname(&self, node: NodeId) -> String {
        let state = if self.new.intent.nodes.contains_key(&node) { self.new } else { self.old };
        state.intent.hostname(node)
    }

    fn add_for_node(&mut self, node: NodeId, what: &str) {
        let hostname = self.hostname(node);
        self.add(format!("node {hostname} {what}"), |event| event.hostname = Some(hostname.clone()));
    }

    fn members(&mut self) {
        let role = |node: &Node| if node.manager { "manager" } else { "worker" };
        let key = |node: &Node| node.tunnel.as_ref().map(|tunnel| tunnel.key);
        for (id, old, new) in changed(&self.old.intent.nodes, &self.new.intent.nodes) {
            let whats = match (old, new) {
                (Some(old), Some(new)) => vec![
                    (old.manager != new.manager).then(|| format!("is a {} now", role(new))),
                    (old.availability != new.availability).then(|| format!("is set to {}", new.availability)),
                    (old.addr != new.addr).then(|| format!("has moved from {} to {}", old.addr, new.addr)),
                    (old.version != new.version).then(|| format!("runs version {} now", new.version)),
                    key(old)
                        .zip(key(new))
                        .filter(|(old, new)| old != new)
                        .map(|_| "has a new key".to_owned()),
                ],
                (None, Some(new)) => vec![Some(format!("has joined as a {}", role(new)))],
                (_, None) => vec![Some("was removed".to_owned())],
            };
            whats.into_iter().flatten().for_each(|what| self.add_for_node(*id, &what));
        }
    }

    fn encryption(&mut self) {
        let [old, new] = [self.old, self.new].map(|state| EncryptionState::from(state.intent.encryption()));
        let what = match new {
            _ if old == new => return,
            EncryptionState::TurningOn => "being turned on",
            EncryptionState::On => "on",
            EncryptionState::TurningOff => "being turned off",
            EncryptionState::Off => "off",
        };
        self.add(format!("encryption is {what}"), |_| {});
    }

    fn networks(&mut self) {
        for (_, old, new) in changed(&self.old.intent.networks, &self.new.intent.networks) {
            let (network, what) = match (old, new) {
                (None, Some(new)) => (new, "was created".to_owned()),
                (Some(old), None) => (old, "was removed".to_owned()),
                (Some(_), Some(network)) => {
                    (network, network_changes(old, new).unwrap_or_else(|| "was changed".to_owned()))
                }
                (None, None) => continue,
            };
            let name = &network.name;
            self.add(format!("network {name} {}", shorten(&what, MAX_MESSAGE)), |event| {
                event.networks.push(name.clone());
            });
        }
    }

    fn services(&mut self) {
        for (_, old, new) in changed(&self.old.intent.services, &self.new.intent.services) {
            match (old, new) {
                (None, Some(new)) => self.add_for_service(new, "was created"),
                (Some(old), None) => self.add_for_service(old, "was removed"),
                (Some(old), Some(new)) => self.service(old, new),
                (None, None) => {}
            }
        }
    }

    fn service(&mut self, old: &Service, new: &Service) {
        if let Some(what) = service_changes((&self.old.intent, Some(old)), (&self.new.intent, Some(new))) {
            self.add_for_service(new, &shorten(&redact::text(&what), MAX_MESSAGE));
        }
        if old.drained == new.drained {
            return;
        }
        for (node, endpoint) in self.new.view.endpoints().filter(|(_, endpoint)| new.is_backend(endpoint)) {
            match (old.drained_since(endpoint.id), new.drained_since(endpoint.id)) {
                (None, Some(_)) => self.add_for_endpoint(node, endpoint, "was drained"),
                (Some(_), None) => self.add_for_endpoint(node, endpoint, "is no longer drained"),
                _ => {}
            }
        }
    }

    fn add_for_service(&mut self, Service { name, networks, .. }: &Service, what: &str) {
        let networks = networks.iter().filter_map(|id| self.new.intent.networks.get(id));
        let networks = networks.map(|network| network.name.clone()).collect();
        self.add(format!("service {name} {what}"), |event| {
            event.services = vec![name.clone()];
            event.networks = networks;
        });
    }

    fn facts(&mut self) {
        let old_view = &self.old.view;
        let new_view = &self.new.view;
        let only_these = new_view.only_endpoints_changed(old_view);
        let [old_nodes, new_nodes] = [old_view, new_view].map(|view| match &only_these {
            Some(nodes) => nodes.iter().filter_map(|node| Some((*node, view.node_view(*node)?))).collect(),
            None => view.node_views().collect::<BTreeMap<_, _>>(),
        });
        let nothing = NodeView::default();
        for (node, old, new) in pairs(&old_nodes, &new_nodes) {
            let is_member = self.new.intent.nodes.contains_key(node);
            let before = standing(old_view, *node);
            let now = standing(new_view, *node);
            if before != now && is_member {
                self.add_for_node(*node, now);
            }
            if old.zip(new).is_some_and(|(old, new)| Arc::ptr_eq(old, new)) {
                continue;
            }
            let why_gone = match new {
                _ if !is_member => "its node was removed",
                None => "its node is down",
                Some(_) => "it was detached, or its network namespace has ended",
            };
            let old = old.map_or(&nothing, |facts| facts);
            let new = new.map_or(&nothing, |facts| facts);
            for (_, old, new) in changed(&old.endpoints, &new.endpoints) {
                self.endpoint(*node, old, new, why_gone);
            }
            self.ejections(*node, old, new);
        }
    }

    fn ejections(&mut self, node: NodeId, old: &NodeView, new: &NodeView) {
        let Some(before) = &old.fact else { return };
        let Some(now) = &new.fact else { return };
        let [before, now] = [before, now].map(|fact| BTreeSet::from_iter(fact.ejected_on_any_port()));
        for backend in before.symmetric_difference(&now).filter_map(|id| new.endpoints.get(id)) {
            let what = match now.contains(&backend.id) {
                true => "is ejected: it has left clients unanswered",
                false => "is no longer ejected",
            };
            self.add_for_endpoint(node, backend, what);
        }
    }

    fn endpoint(&mut self, node: NodeId, old: Option<&Endpoint>, new: Option<&Endpoint>, why_gone: &str) {
        let (old, new) = match (old, new) {
            (Some(old), Some(new)) => (old, new),
            (None, Some(new)) => {
                let addresses: Vec<_> = new.addresses().map(|address| address.to_string()).collect();
                return self.add_for_endpoint(
                    node,
                    new,
                    &format!("has come, at {}", addresses.join(" and ")),
                );
            }
            (Some(old), None) => {
                let has_stopped = container_state(old) == ContainerState::Stopping;
                let why = if has_stopped { "its container has stopped" } else { why_gone };
                return self.add_for_endpoint(node, old, &format!("is gone: {why}"));
            }
            (None, None) => return,
        };
        if old.name != new.name {
            self.add_for_endpoint(node, new, &format!("was named {} before", old.name));
        }
        let service = |endpoint: &Endpoint| endpoint.service.as_ref().map(|it| it.service.clone());
        if service(old) != service(new) {
            for (endpoint, what) in [(old, "has left the service"), (new, "has joined the service")] {
                if endpoint.service.is_some() {
                    self.add_for_endpoint(node, endpoint, what);
                }
            }
        }
        if let Some(condition) =
            condition(new).filter(|now| Some(&now.0) != condition(old).as_ref().map(|it| &it.0))
        {
            self.add_for_endpoint(node, new, &condition.1);
        }
    }

    fn add_for_endpoint(&mut self, node: NodeId, endpoint: &Endpoint, what: &str) {
        let name = &endpoint.name;
        let hostname = self.hostname(node);
        let network =
            [self.new, self.old].into_iter().find_map(|it| it.intent.networks.get(&endpoint.network));
        let place = network.map(|network| format!(" in {}", network.name)).unwrap_or_default();
        let message = match &endpoint.service {
            Some(membership) => format!("backend {name} of {}{place} {what}", membership.service),
            None => format!("endpoint {name}{place} {what}"),
        };
        self.add(message, |event| {
            event.hostname = Some(hostname);
            event.endpoints = vec![name.clone()];
            event.networks.extend(network.map(|network| network.name.clone()));
            event.services.extend(endpoint.service.as_ref().map(|membership| membership.service.clone()));
        });
    }
}

/// How a node stands, as the end of a sentence about it.
fn standing(view: &View, node: NodeId) -> &'static str {
    match view.presence(node) {
        _ if view.node(node).is_none() => "is down: neither its agent nor its data path answers",
        Presence::Lost | Presence::Silent => "is silent: its data path does not answer",
        Presence::ShuttingDown => "shuts down",
        Presence::Unattended => "has lost its agent; its data path goes on",
        Presence::Present if view.is_restarting(node) => "has stopped its agent; its data path goes on",
        Presence::Present if view.is_lossy(node) => "loses packets",
        Presence::Present => "is up",
    }
}

fn container_state(endpoint: &Endpoint) -> ContainerState {
    endpoint.container_info.as_ref().map(|info| info.state).unwrap_or_default()
}

/// What decides whether a backend gets clients, and the same in words. The words alone may change with each check.
fn condition(endpoint: &Endpoint) -> Option<((HealthState, Vec<String>), String)> {
    let health = endpoint.service.as_ref()?.health.as_ref()?;
    let udp = health.faults.closed_udp.iter().map(|port| format!("{port}/udp"));
    let ports: Vec<_> = health.closed_ports.iter().map(ToString::to_string).chain(udp).collect();
    let words = match (health.state, health.describe()) {
        (HealthState::Healthy, _) if !ports.is_empty() => {
            format!("is healthy, except on port {}", ports.join(", "))
        }
        (HealthState::Healthy, _) | (_, None) => format!("is {}", health.state),
        (state, Some(error)) => format!("is {state}: {error}"),
    };
    Some(((health.state, ports), words))
}
