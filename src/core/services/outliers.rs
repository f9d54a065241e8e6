//! Which backends of a service are out on a suspicion: because they leave clients unanswered, or because their default checks
//! time out. Overload looks the same, and taking backends out makes it worse. So at most half of those that serve a port are out,
//! and none if all are suspected. Those on lossy nodes are out only while at least half of all fare well: a full link loses
//! packets too.
//!
//! Every node decides this from the same facts, so all make the same choice. What is certain, such as a refused check, is no
//! matter of this module.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::BackendRow;
use overlay_api::model::{Endpoint, EndpointId, NodeId, PortFaults, Protocol, Publish};
use overlay_api::text::list;

use super::backends::{Fitness, fitness};
use crate::cluster::facts::{MAX_TROUBLES, Trouble, Troubles, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// The backends of a service that get clients, or would if they were not suspected.
#[derive(Debug)]
pub struct Siblings<'a> {
    service: Option<&'a Service>,
    members: BTreeMap<EndpointId, Member<'a>>,
}

#[derive(Debug)]
struct Member<'a> {
    node: NodeId,
    endpoint: &'a Endpoint,
    /// The ports whose checks time out, and those whose checks are refused.
    silent: BTreeSet<u16>,
    refused: BTreeSet<u16>,
    troubles: BTreeMap<u16, Trouble>,
    /// Whether its node has more troubles than it can announce.
    may_have_more: bool,
    /// Whether its node ejects it as a whole.
    is_ejected: bool,
    /// Whether its node loses packets.
    is_lossy: bool,
}

/// Why a backend is out on all its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ejection {
    /// It has left clients unanswered.
    Unanswered,
    /// Its node loses packets.
    LossyNode,
}

/// Which suspicions take effect. Backends are named by their primary endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// The ports on which a backend is out because its node has ejected it.
    ejected: BTreeMap<EndpointId, BTreeSet<u16>>,
    /// The backends that are out on all ports.
    wholly: BTreeMap<EndpointId, Ejection>,
    /// The ports on which a backend gets clients although its checks time out.
    spared: BTreeMap<EndpointId, BTreeSet<u16>>,
}

impl<'a> Siblings<'a> {
    /// Finds them among these endpoints. Without a `service`, all endpoints take part.
    pub fn of(
        intent: &Intent,
        view: &View,
        service: Option<&'a Service>,
        endpoints: impl IntoIterator<Item = (NodeId, &'a Endpoint)>,
    ) -> Self {
        let mut members = BTreeMap::new();
        for (node, endpoint) in
            endpoints.into_iter().filter(|(_, endpoint)| service.is_none_or(|it| it.is_backend(endpoint)))
        {
            let silent = PortFaults::of(endpoint).silent.clone();
            let least = if silent.is_empty() { Fitness::Healthy } else { Fitness::Unhealthy };
            let takes_part = intent.admits(node, endpoint.network)
                && service.is_none_or(|it| intent.is_active(it, endpoint.id, node))
                && view.presence(node).answers()
                && !endpoint.is_held();
            if !takes_part || fitness(endpoint) < least {
                continue;
            }
            let id = endpoint.backend_id();
            let fact = view.node(node);
            let member = members.entry(id).or_insert_with(|| Member {
                node,
                endpoint,
                silent: BTreeSet::new(),
                refused: BTreeSet::new(),
                troubles: fact.map(|fact| troubles_of(id, &fact.troubles)).unwrap_or_default(),
                may_have_more: fact.is_some_and(|fact| fact.troubles.len() >= MAX_TROUBLES),
                is_ejected: view.is_ejected(node, id),
                is_lossy: view.is_lossy(node),
            });
            let health = endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
            member.refused.extend(health.into_iter().flat_map(|it| it.closed_ports.difference(&silent)));
            member.silent.extend(silent);
        }
        Self { service, members }
    }

    /// Replaces what a node has announced by what it knows now.
    pub(crate) fn set_troubles(&mut self, node: NodeId, troubles: &Troubles) {
        for (id, member) in self.members.iter_mut().filter(|(_, member)| member.node == node) {
            member.troubles = troubles_of(*id, troubles);
            member.may_have_more = false;
            member.is_ejected = false;
        }
    }

    /// Whether at least half of those that serve a port do so without trouble. Only then is one that fails an outlier.
    pub(crate) fn fare_well(&self, port: u16) -> bool {
        let well = self.serving(port).filter(|(_, member)| member.fares_well(port)).count();
        2 * well >= self.serving(port).count()
    }

    /// Decides who is out.
    pub fn standing(&self) -> Standing {
        let mut standing = Standing::default();
        let mut ports = BTreeSet::new();
        for member in self.members.values() {
            ports.extend(member.ejected_ports().chain(member.silent.iter().copied()));
        }
        for port in ports {
            self.limit(port, &mut standing);
        }
        // A node announces only so many ports, so an ejected backend may come without any.
        let is_well = |it: &&Member<'_>| !it.is_ejected && it.troubles.is_empty() && it.silent.is_empty();
        let fare_well = 2 * self.members.values().filter(is_well).count() >= self.members.len();
        for (id, member) in self.members.iter().filter(|(_, member)| member.is_ejected) {
            let is_out = match member.ejected_ports().count() {
                0 => fare_well,
                ports => standing.ejected_ports(*id).count() == ports,
            };
            standing.wholly.extend(is_out.then_some((*id, Ejection::Unanswered)));
        }
        if 2 * self.members.values().filter(is_well).filter(|it| !it.is_lossy).count() >= self.members.len() {
            let lossy = self.members.iter().filter(|(_, it)| it.is_lossy);
            standing.wholly.extend(lossy.map(|(id, _)| (*id, Ejection::LossyNode)));
        }
        standing
    }

    fn limit(&self, port: u16, standing: &mut Standing) {
        let mut suspects: Vec<_> = self.serving(port).filter(|(_, it)| it.is_suspected(port)).collect();
        // A backend that answers not even the checks is the least likely to serve anybody.
        suspects.sort_by_key(|(_, member)| !member.silent.contains(&port));
        let all = self.serving(port).count();
        let limit = if suspects.len() < all { all / 2 } else { 0 };
        for (rank, (id, member)) in suspects.into_iter().enumerate() {
            if rank < limit && member.is_ejected_on(port) {
                standing.ejected.entry(*id).or_default().insert(port);
            } else if rank >= limit && member.silent.contains(&port) {
                standing.spared.entry(*id).or_default().insert(port);
            }
        }
    }

    fn serving(&self, port: u16) -> impl Iterator<Item = (&EndpointId, &Member<'a>)> {
        let has_target = |it: &&Publish| it.protocol() == Protocol::Tcp && it.targets().contains(port);
        let published: Vec<&Publish> =
            self.service.iter().flat_map(|it| &it.publish).filter(has_target).collect();
        self.members.iter().filter(move |(_, member)| {
            let leads_there = |port: &&Publish| {
                self.service.is_some_and(|it| it.leads_to(port, member.endpoint.declaration()))
            };
            !member.refused.contains(&port) && (published.is_empty() || published.iter().any(leads_there))
        })
    }
}

impl Member<'_> {
    fn is_ejected_on(&self, port: u16) -> bool {
        self.troubles.get(&port) == Some(&Trouble::Ejected)
    }

    fn ejected_ports(&self) -> impl Iterator<Item = u16> {
        self.troubles.keys().copied().filter(|port| self.is_ejected_on(*port))
    }

    fn is_suspected(&self, port: u16) -> bool {
        self.silent.contains(&port) || self.is_ejected_on(port)
    }

    fn fares_well(&self, port: u16) -> bool {
        !(self.is_ejected
            || self.may_have_more
            || self.silent.contains(&port)
            || self.troubles.contains_key(&port))
    }
}

impl Standing {
    /// Whether anything is announced against an endpoint that [`Siblings::standing`] would look at.
    pub(crate) fn may_concern(view: &View, node: NodeId, endpoint: &Endpoint) -> bool {
        view.is_lossy(node)
            || view.is_ejected_on_any_port(node, endpoint.backend_id())
            || !PortFaults::of(endpoint).silent.is_empty()
    }

    /// Whether a backend is out by ejection, on any port.
    pub fn is_ejected(&self, backend: EndpointId) -> bool {
        self.ejected.contains_key(&backend) || self.wholly.contains_key(&backend)
    }

    /// Why a backend is out on all ports, if it is.
    pub(crate) fn whole_ejection(&self, backend: EndpointId) -> Option<Ejection> {
        self.wholly.get(&backend).copied()
    }

    /// The ports that it was ejected for.
    pub(crate) fn ejected_ports(&self, backend: EndpointId) -> impl Iterator<Item = u16> {
        self.ejected.get(&backend).into_iter().flatten().copied()
    }

    /// Why a backend is out by ejection, for users.
    pub fn ejection(&self, backend: EndpointId) -> Option<String> {
        const MAX_NAMED: usize = 4;
        if self.whole_ejection(backend) == Some(Ejection::LossyNode) {
            return Some(format!("{}: its node loses packets", BackendRow::EJECTED));
        }
        let ports: Vec<u16> = self.ejected_ports(backend).collect();
        let place = match ports.len() {
            0 => String::new(),
            1 => format!(" on port {}", ports[0]),
            _ => format!(" on the ports {}", list(&ports, MAX_NAMED)),
        };
        self.is_ejected(backend)
            .then(|| format!("{}: it has left clients unanswered{place}", BackendRow::EJECTED))
    }

    /// Whether a backend gets clients on a port whose checks time out.
    pub fn is_spared(&self, backend: EndpointId) -> bool {
        self.spared.contains_key(&backend)
    }

    /// Whether it does so on this port.
    pub(crate) fn is_spared_on(&self, backend: EndpointId, port: u16) -> bool {
        self.spared.get(&backend).is_some_and(|ports| ports.contains(&port))
    }
}

fn troubles_of(backend: EndpointId, troubles: &Troubles) -> BTreeMap<u16, Trouble> {
    let own = troubles.range((backend, 0)..=(backend, u16::MAX));
    own.map(|((_, port), trouble)| (*port, *trouble)).collect()
}
