//! Computes the tables of policies that a node should have. Only the policies of its own containers count, and only the endpoints in
//! the networks of those. What was computed is kept, so a pass costs little while it stays the same.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::model::{
    Attachment, Bandwidth, Direction, Endpoint, EndpointId, Multicast, Name, NetnsRef, NetworkId, NodeId,
    Policy, PolicyMode, Vni,
};

use super::Host;
use crate::addresses::ExitId;
use crate::cluster::facts::{NodeView, View};
use crate::cluster::intent::Intent;
use crate::cluster::typed::TypedMap;
use crate::datapath::reconcile::links::BridgePort;
use crate::datapath::reconcile::tables::{GuardEntry, PolicyTables};
use crate::policies::{Class, Id, Identity, Rulebook, Selection, announced};

/// How many compiled rules a node has at most.
pub const MAX_COMPILED_RULES: usize = 1 << 18;

const DIRECTIONS: [Direction; 2] = [Direction::Out, Direction::In];

/// The tables that a node should have, and the state from which they were computed.
#[derive(Debug, Default)]
pub struct DesiredPolicies {
    tables: PolicyTables,
    containers: Vec<GuardedContainer>,
    book: Rulebook,
    /// The networks in which classes are needed.
    networks: BTreeMap<NetworkId, (Vni, Option<Multicast>)>,
    host_addresses: BTreeSet<IpAddr>,
    bridge_subnets: Vec<IpNet>,
    nodes: BTreeMap<NodeId, NodeClasses>,
    /// The subjects and the number of classes for which the rules were compiled.
    compiled_for: (BTreeSet<Id>, usize),
    /// The subjects whose rules have no room, with their policies.
    too_large: BTreeMap<Id, BTreeSet<Name>>,
}

/// A container with guarded devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardedContainer {
    /// Its network namespace.
    pub netns: NetnsRef,
    /// Who it is.
    pub identity: Identity,
    /// Its endpoints, by the indexes of their host devices.
    pub endpoints: BTreeMap<u32, Attachment>,
    /// Its other veth pairs.
    pub bridges: Vec<BridgePort>,
}

/// What a pass has found on the host.
pub struct PolicyHost<'a> {
    /// The indexes of Overlay's devices, by name.
    pub ifindexes: &'a BTreeMap<String, u32>,
    /// The host's addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The subnets of the bridges that container runtimes have made.
    pub bridge_subnets: Vec<IpNet>,
    /// Finds the other veth pairs that lead into the same namespace as the one with this index.
    pub bridges_beside: &'a (dyn Fn(u32) -> Vec<BridgePort> + Sync),
}

/// What a container gets a guard for.
struct Restrictions<'a> {
    selection: Selection<'a>,
    rates: [u64; 2],
    exit: Option<ExitId>,
}

#[derive(Debug)]
struct NodeClasses {
    /// The facts that they were computed from; `None` for this node.
    facts: Option<Arc<NodeView>>,
    classes: Vec<(Vni, IpAddr, Class)>,
}

impl DesiredPolicies {
    /// Whether any container may need a guard.
    pub fn are_needed(intent: &Intent, attachments: &TypedMap<EndpointId, Attachment>) -> bool {
        let needs_one = |it: &Attachment| {
            it.endpoint.is_of_host()
                || limits(&[it], attachments, intent) != [0; 2]
                || ExitId::of_container(&[&it.endpoint], attachments, intent).is_some()
        };
        !intent.policies.is_empty() || attachments.values().any(needs_one)
    }

    /// Updates the tables. The result depends only on the arguments, but for rules of classes that nobody has any more.
    pub fn update(
        &mut self,
        host: &Host<'_>,
        intent: &Intent,
        view: &View,
        attachments: &TypedMap<EndpointId, Attachment>,
        found: PolicyHost<'_>,
    ) {
        let index = |it: &Attachment| found.ifindexes.get(&it.host_ifname(&host.config.veth_prefix)).copied();
        // The placeholder of a held endpoint has a class, but nothing to guard.
        let (of_host, of_containers): (Vec<_>, Vec<_>) = attachments
            .values()
            .filter(|it| !it.netns.is_reservation())
            .partition(|it| it.endpoint.is_of_host());
        let mut guarded = Vec::new();
        for (identity, all) in Identity::of_local(of_containers, intent) {
            let restrictions = Restrictions {
                selection: Selection::of(&identity, intent),
                rates: limits(&all, attachments, intent),
                exit: ExitId::of_container(
                    &Vec::from_iter(all.iter().map(|it| &it.endpoint)),
                    attachments,
                    intent,
                ),
            };
            if restrictions.selection.is_watched()
                || restrictions.rates != [0; 2]
                || restrictions.exit.is_some()
            {
                let endpoints =
                    BTreeMap::from_iter(all.iter().filter_map(|it| Some((index(it)?, (*it).clone()))));
                let bridges = BTreeSet::from_iter(endpoints.keys().copied().flat_map(found.bridges_beside));
                let (netns, bridges) = (all[0].netns.clone(), bridges.into_iter().collect());
                guarded.push((GuardedContainer { netns, identity, endpoints, bridges }, restrictions));
            }
        }
        let in_force = guarded
            .iter()
            .flat_map(|(_, it)| DIRECTIONS.into_iter().flat_map(|way| it.selection.in_force(way)));
        let in_force: BTreeMap<&Name, &Policy> = in_force.map(|policy| (&policy.name, policy)).collect();
        let restricted =
            guarded.iter().filter(|(_, it)| DIRECTIONS.iter().any(|way| it.selection.mode(*way).is_some()));
        let networks = restricted
            .flat_map(|(it, ..)| it.endpoints.values())
            .filter_map(|it| intent.networks.get(&it.endpoint.network));
        let multicast = |id| intent.networks.typed(id).multicast.clone();
        let networks = networks.map(|network| (network.id, (network.vni, multicast(network.id)))).collect();
        let is_outdated = self.tables.classes.is_empty()
            || !self.book.has(in_force.values().copied())
            || (&networks, &found.addresses) != (&self.networks, &self.host_addresses)
            || found.bridge_subnets != self.bridge_subnets;
        if is_outdated {
            let book = Rulebook::new(in_force.into_values().cloned().collect());
            let (host_addresses, bridge_subnets) = (found.addresses, found.bridge_subnets);
            *self = Self { book, networks, host_addresses, bridge_subnets, ..Self::default() };
        }
        let own = self.classify(announced(attachments, intent).iter(), intent);
        let has_changed = self.set_classes(host.me, NodeClasses { facts: None, classes: own });
        if self.follow_facts(host.me, intent, view) | has_changed | is_outdated {
            self.collect_classes();
        }
        self.compile(guarded.iter().map(|(_, it)| &it.selection));
        (self.tables.guards, self.tables.limits) = Default::default();
        guarded.iter().for_each(|(container, restrictions)| self.guard(container, restrictions, intent));
        let of_host = of_host.into_iter().filter_map(|it| Some((index(it)?, it)));
        of_host.for_each(|(device, attachment)| self.guard_host(device, attachment, intent));
        self.tables.is_on = !self.tables.guards.is_empty();
        self.containers = guarded.into_iter().map(|(container, ..)| container).collect();
    }

    /// Follows the endpoints of other nodes. Returns false if there is a new class, for which it takes [`DesiredPolicies::update`].
    pub fn update_endpoints(&mut self, me: NodeId, intent: &Intent, view: &View) -> bool {
        if !self.networks.is_empty() && self.follow_facts(me, intent, view) {
            self.collect_classes();
        }
        self.book.class_count() == self.compiled_for.1
    }

    /// The tables as of the last update.
    pub const fn tables(&self) -> &PolicyTables {
        &self.tables
    }

    /// The containers that have guards in them.
    pub fn containers(&self) -> &[GuardedContainer] {
        &self.containers
    }

    /// The policies whose rules have no room. Their containers are closed in the directions that they enforce.
    pub fn too_large(&self) -> BTreeSet<&Name> {
        self.too_large.values().flatten().collect()
    }

    /// Returns whether any class has changed.
    fn follow_facts(&mut self, me: NodeId, intent: &Intent, view: &View) -> bool {
        let count = self.nodes.len();
        self.nodes.retain(|node, _| *node == me || view.node_view(*node).is_some());
        let mut has_changed = self.nodes.len() != count;
        for (node, facts) in view.node_views().filter(|(node, _)| *node != me) {
            if !self
                .nodes
                .get(&node)
                .and_then(|it| it.facts.as_ref())
                .is_some_and(|known| Arc::ptr_eq(known, facts))
            {
                let classes = self.classify(facts.endpoints.values(), intent);
                has_changed |=
                    self.set_classes(node, NodeClasses { facts: Some(Arc::clone(facts)), classes });
            }
        }
        has_changed
    }

    fn set_classes(&mut self, node: NodeId, new: NodeClasses) -> bool {
        let has_changed = self.nodes.get(&node).map_or(&[][..], |known| &known.classes) != new.classes;
        self.nodes.insert(node, new);
        has_changed
    }

    fn classify<'a>(
        &mut self,
        endpoints: impl Iterator<Item = &'a Endpoint>,
        intent: &Intent,
    ) -> Vec<(Vni, IpAddr, Class)> {
        let mut classes = Vec::new();
        if self.networks.is_empty() {
            return classes;
        }
        for (container, endpoints) in Identity::of_node(endpoints, intent) {
            for ((vni, multicast), endpoint) in
                endpoints.into_iter().filter_map(|it| Some((self.networks.get(&it.network)?, it)))
            {
                let identity = container.clone().through(endpoint, intent);
                let further = multicast.iter().flat_map(|it| it.further_addresses(endpoint));
                for address in endpoint.addresses().chain(further) {
                    let class = if endpoint.is_of_host() {
                        self.book.class_of_host(address)
                    } else {
                        self.book.class_of_endpoint(&identity, address)
                    };
                    classes.push((*vni, address, class));
                }
            }
        }
        classes
    }

    /// If two endpoints claim one address, that with the lowest ids comes last and wins, as it does in the neighbour table.
    fn collect_classes(&mut self) {
        let epoch = self.book.epoch();
        let outside = self.book.classes_outside(&self.host_addresses, &self.bridge_subnets);
        let outside = outside.into_iter().map(|(prefix, class)| ((epoch, None, prefix), class));
        let endpoints = self.nodes.values().flat_map(|node| &node.classes).rev();
        let endpoints =
            endpoints.map(|(vni, address, class)| ((epoch, Some(*vni), (*address).into()), *class));
        self.tables.classes = outside.chain(endpoints).collect();
    }

    /// If the rules have no room, those of the smallest subjects come first.
    fn compile<'a>(&mut self, selections: impl Iterator<Item = &'a Selection<'a>>) {
        let subjects: BTreeMap<Id, &Selection<'_>> =
            selections.map(|it| (self.book.subject(it), it)).collect();
        let basis = (subjects.keys().copied().collect(), self.book.class_count());
        if std::mem::replace(&mut self.compiled_for, basis) == self.compiled_for {
            return;
        }
        let size = |selection| self.book.rules(selection).take(MAX_COMPILED_RULES + 1).count();
        let mut by_size = Vec::from_iter(
            subjects.into_iter().map(|(subject, selection)| (size(selection), subject, selection)),
        );
        by_size.sort_by_key(|(size, subject, _)| (*size, *subject));
        let mut rules = Vec::new();
        self.too_large.clear();
        for (size, subject, selection) in by_size {
            if rules.len() + size <= MAX_COMPILED_RULES {
                rules.extend(self.book.rules(selection).map(|rule| (rule, ())));
            } else {
                let policies = DIRECTIONS.into_iter().flat_map(|direction| selection.in_force(direction));
                self.too_large.insert(subject, policies.map(|policy| policy.name.clone()).collect());
            }
        }
        self.tables.rules = rules.into_iter().collect();
    }

    fn guard(&mut self, container: &GuardedContainer, restrictions: &Restrictions<'_>, intent: &Intent) {
        let Restrictions { ref selection, rates, exit } = *restrictions;
        let Some(&endpoint) = container.endpoints.keys().next() else { return };
        let subject = self.book.subject(selection);
        let on_bridge = GuardEntry {
            subject: if self.too_large.contains_key(&subject) { Id::ANYBODY } else { subject },
            epoch: self.book.epoch(),
            container: container.id(),
            vni: None,
            endpoint,
            modes: DIRECTIONS.map(|direction| selection.mode(direction)),
            // On a bridge, only a connection's first packet tells a reply from a way out beside the exit.
            is_watched: selection.is_watched() || exit.is_some(),
            is_recorded: selection.is_watched(),
            exit,
            is_limited: rates != [0; 2],
        };
        for (&endpoint, attachment) in &container.endpoints {
            let vni = intent.networks.get(&attachment.endpoint.network).map(|network| network.vni);
            self.tables.guards.insert(
                endpoint,
                GuardEntry { vni, endpoint, is_watched: selection.is_watched(), ..on_bridge },
            );
        }
        self.tables.guards.extend(container.bridges.iter().map(|port| (port.ifindex, on_bridge)));
        self.tables.limits.extend(on_bridge.is_limited.then_some((container.id(), rates)));
    }

    /// No policy selects a host's endpoint, and nobody opens a connection to it.
    fn guard_host(&mut self, device: u32, attachment: &Attachment, intent: &Intent) {
        let guard = GuardEntry {
            subject: Id::ANYBODY,
            epoch: self.book.epoch(),
            container: container_id(&attachment.netns),
            vni: intent.networks.get(&attachment.endpoint.network).map(|network| network.vni),
            endpoint: device,
            modes: [None, Some(PolicyMode::Enforce)],
            is_watched: true,
            is_recorded: false,
            exit: None,
            is_limited: false,
        };
        self.tables.guards.insert(device, guard);
    }
}

impl GuardedContainer {
    /// See [`GuardEntry::container`].
    pub const fn id(&self) -> u32 {
        container_id(&self.netns)
    }
}

/// The number under which the data path knows the container with this network namespace. The inodes of namespaces have 32 bits.
pub const fn container_id(netns: &NetnsRef) -> u32 {
    netns.id.ino as u32
}

/// The lowest limits among those of a container's endpoints and of their services.
fn limits(
    container: &[&Attachment],
    attachments: &TypedMap<EndpointId, Attachment>,
    intent: &Intent,
) -> [u64; 2] {
    let services =
        container.iter().filter_map(|it| intent.service_named(&it.endpoint.service.as_ref()?.service));
    let of_services = services.map(|service| &intent.services.typed(service.id).traffic);
    let own = container.iter().map(|it| &attachments.typed(it.endpoint.id).traffic);
    let all = Vec::from_iter(own.chain(of_services));
    DIRECTIONS
        .map(|direction| all.iter().filter_map(|it| it.bandwidth(direction)).min().map_or(0, Bandwidth::bits))
}
