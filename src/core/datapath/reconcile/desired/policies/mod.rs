//! Computes the tables of policies that a node should have. Only the policies of its own containers count, and only the endpoints in
//! the networks of those. What was computed is kept: an update judges only the containers that a change concerns, on this node
//! and on others.
//!
//! | module | does |
//! |---|---|
//! | this one | compiles the rules, and gives each device its guard |
//! | `containers` | finds out what restricts each container, and which devices it has |
//! | `security_identities` | gives each address its security identity |

mod containers;
mod security_identities;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::model::{EndpointId, Name, PolicyMode};

use self::containers::{Container, ContainerCounts, DIRECTIONS, InForce, Restrictions, limits};
pub use self::containers::{GuardedContainer, container_id};
use self::security_identities::{Scope, SecurityIdentities};
use super::Host;
use crate::addresses::EgressIpId;
use crate::cluster::diff::differences;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::links::BridgePort;
use crate::datapath::reconcile::scope::Changed;
use crate::datapath::reconcile::tables::{GuardEntry, Keys, PolicyTables};
use crate::policies::{Id, Identity, PerContainer, Rulebook, Selection};

/// How many compiled rules a node has at most.
pub const MAX_COMPILED_RULES: usize = 1 << 18;

/// The tables that a node should have, and the state from which they were computed.
#[derive(Debug, Default)]
pub struct DesiredPolicies {
    tables: PolicyTables,
    /// Where the guards, rules and security identities have changed since [`DesiredPolicies::take_changes`]; `None` if that may be anywhere.
    changes: Option<Keys>,
    guarded: SharedMap<NetnsId, Arc<GuardedContainer>>,
    counts: ContainerCounts,
    containers: PerContainer<Container>,
    book: Rulebook,
    security_identities: SecurityIdentities,
    /// The policy sets and the number of security identities for which the rules were compiled.
    compiled_for: (BTreeSet<Id>, usize),
    /// The policy sets whose rules have no room, with their policies.
    too_large: BTreeMap<Id, BTreeSet<Name>>,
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

impl DesiredPolicies {
    /// Whether any container may need a guard.
    pub fn are_needed(intent: &Intent, attachments: &SharedMap<EndpointId, Attachment>) -> bool {
        let needs_one = |attachment: &Attachment| {
            attachment.endpoint.is_of_host()
                || limits(&[attachment], intent) != [0; 2]
                || EgressIpId::of_container(&[&attachment.endpoint], intent).is_some()
        };
        !intent.policies.is_empty() || attachments.values().any(needs_one)
    }

    /// Updates the tables. The result depends only on the arguments, but for rules of security identities that nobody has any more.
    pub fn update(
        &mut self,
        host: &Host<'_>,
        intent: &Intent,
        view: &View,
        attachments: &SharedMap<EndpointId, Attachment>,
        found: PolicyHost<'_>,
        changed: Option<&Changed>,
    ) {
        let mut containers = std::mem::take(&mut self.containers);
        let mut counts = std::mem::take(&mut self.counts);
        // Without a former update, all are new.
        let mut only = changed.map(|it| &it.containers).filter(|_| containers.iter().next().is_some());
        containers.visit(only, |_, container| counts.add(container, -1));
        counts.kinds.retain(|_, (_, count)| *count > 0);
        counts.networks.retain(|_, count| *count > 0);
        let outdated = containers.update(attachments, intent, |all| Container::of(host, all, intent));
        containers.visit(only, |all, container| {
            container.find_devices(all, &found);
            counts.add(container, 1);
        });
        let names = BTreeSet::from_iter(counts.kinds.keys().flat_map(|(names, _)| names).flatten());
        let in_force = || names.iter().filter_map(|name| intent.policies.get(name));
        let networks = counts.networks.keys().copied().collect();
        let scope = Scope::new(host.me, &networks, intent, found.addresses, found.bridge_subnets);
        let is_new_epoch =
            !self.security_identities.has_scope(&scope) || outdated.is_some() && !self.book.has(in_force());
        if is_new_epoch {
            only = None;
            *self = Self { book: Rulebook::new(in_force().cloned().collect()), ..Self::default() };
            self.security_identities =
                SecurityIdentities::new(scope, &mut self.book, &mut self.tables.security_identities);
        }

        outdated.iter().flatten().for_each(|container| {
            self.security_identities.remove(container.security_identities.iter().flatten());
        });
        containers.visit(only, |all, container| {
            if is_new_epoch || container.security_identities.is_none() {
                container.security_identities =
                    Some(self.security_identities.add_local(all, intent, &mut self.book));
            }
        });
        self.follow_facts(intent, view);

        let too_large = self.too_large.clone();
        let policy_sets = self.compile(counts.kinds.iter().map(|(in_force, (it, _))| (in_force, it)), intent);
        let only = only.filter(|_| too_large == self.too_large);
        let mut devices = self.remove_guards(only);
        containers.visit(only, |_, container| {
            let Some((container, restrictions)) = container.guarded() else { return };
            self.guard(container, restrictions, policy_sets[&restrictions.in_force], intent);
            self.guarded.insert(container.netns.id, Arc::clone(container));
            devices.extend(container.devices());
        });
        let visited = attachments.values().take_while(|_| only.is_none());
        for attachment in visited.filter(|it| it.endpoint.is_of_host() && !it.netns.is_reservation()) {
            if let Some(device) = found.ifindexes.get(&attachment.host_ifname(&host.config.veth_prefix)) {
                self.guard_host(*device, attachment, intent);
                devices.push(*device);
            }
        }
        if let Some(changes) = &mut self.changes {
            changes.guards.extend(devices);
        }
        self.tables.is_on = !self.tables.guards.is_empty();
        (self.containers, self.counts) = (containers, counts);
    }

    /// Follows the endpoints of other nodes. Returns false if there is a new security identity, for which it takes
    /// [`DesiredPolicies::update`].
    pub fn update_endpoints(&mut self, intent: &Intent, view: &View) -> bool {
        self.follow_facts(intent, view);
        self.book.security_identity_count() == self.compiled_for.1
    }

    /// The tables as of the last update.
    pub const fn tables(&self) -> &PolicyTables {
        &self.tables
    }

    /// The containers that have guards in them. One that has not changed keeps its `Arc`.
    pub fn containers(&self) -> &SharedMap<NetnsId, Arc<GuardedContainer>> {
        &self.guarded
    }

    /// The policies whose rules have no room. Their containers are closed in the directions that they enforce.
    pub fn too_large(&self) -> BTreeSet<&Name> {
        self.too_large.values().flatten().collect()
    }

    /// Returns where the guards, rules and security identities have changed since the last call, if that is known.
    pub(in crate::datapath::reconcile) fn take_changes(&mut self) -> Option<Keys> {
        self.changes.replace(Keys::default())
    }

    /// Removes the guards of these containers or all guards, and returns their devices.
    fn remove_guards(&mut self, only: Option<&BTreeSet<NetnsId>>) -> Vec<u32> {
        let Some(only) = only else {
            (self.tables.limits, self.guarded) = Default::default();
            return std::mem::take(&mut self.tables.guards).into_keys().collect();
        };
        let mut devices = Vec::new();
        for container in only.iter().filter_map(|netns| self.guarded.remove(netns)) {
            self.tables.limits.remove(&container.id());
            devices.extend(container.devices().filter(|device| self.tables.guards.remove(device).is_some()));
        }
        devices
    }

    fn follow_facts(&mut self, intent: &Intent, view: &View) {
        self.security_identities.follow_facts(intent, view, &mut self.book);
        let changed = self.security_identities.resolve(&mut self.tables.security_identities);
        if let Some(changes) = &mut self.changes {
            changes.security_identities.extend(changed);
        }
    }

    /// Compiles the rules for these kinds of containers, and returns the policy set of each. If the rules have no room, those of the
    /// smallest policy sets come first.
    fn compile<'a>(
        &mut self,
        kinds: impl Iterator<Item = (&'a InForce, &'a Identity)>,
        intent: &Intent,
    ) -> BTreeMap<&'a InForce, Id> {
        let with_policy_set = |(in_force, identity): (&'a InForce, &'a Identity)| {
            let ([outgoing, incoming], project) = in_force;
            (in_force, identity, self.book.policy_set_of(incoming, outgoing, project.as_deref()))
        };
        let kinds = Vec::from_iter(kinds.map(with_policy_set));
        let basis =
            (kinds.iter().map(|(.., policy_set)| *policy_set).collect(), self.book.security_identity_count());
        if std::mem::replace(&mut self.compiled_for, basis) != self.compiled_for {
            let selections =
                kinds.iter().map(|(_, identity, policy_set)| (*policy_set, Selection::of(identity, intent)));
            self.compile_rules(&selections.collect());
        }
        kinds.into_iter().map(|(in_force, _, policy_set)| (in_force, policy_set)).collect()
    }

    fn compile_rules(&mut self, policy_sets: &BTreeMap<Id, Selection<'_>>) {
        let size = |selection| self.book.rules(selection).take(MAX_COMPILED_RULES + 1).count();
        let mut by_size = Vec::from_iter(
            policy_sets.iter().map(|(policy_set, selection)| (size(selection), *policy_set, selection)),
        );
        by_size.sort_by_key(|(size, policy_set, _)| (*size, *policy_set));
        let mut rules = Vec::new();
        self.too_large.clear();
        for (size, policy_set, selection) in by_size {
            if rules.len() + size <= MAX_COMPILED_RULES {
                rules.extend(self.book.rules(selection).map(|rule| (rule, ())));
            } else {
                let policies = DIRECTIONS.into_iter().flat_map(|direction| selection.in_force(direction));
                self.too_large.insert(policy_set, policies.map(|policy| policy.name.clone()).collect());
            }
        }
        let before = std::mem::replace(&mut self.tables.rules, rules.into_iter().collect());
        if let Some(changes) = &mut self.changes {
            changes.rules.extend(differences(&self.tables.rules, &before));
        }
    }

    fn guard(
        &mut self,
        container: &GuardedContainer,
        restrictions: &Restrictions,
        policy_set: Id,
        intent: &Intent,
    ) {
        let Restrictions { modes, is_watched, rates, egress_ip, .. } = *restrictions;
        let Some(&endpoint) = container.endpoints.keys().next() else { return };
        let on_bridge = GuardEntry {
            policy_set: if self.too_large.contains_key(&policy_set) { Id::ANYBODY } else { policy_set },
            epoch: self.book.epoch(),
            container: container.id(),
            vni: None,
            endpoint,
            modes,
            // On a bridge, only a connection's first packet tells a reply from a way out beside the egress IP.
            is_watched: is_watched || egress_ip.is_some(),
            is_recorded: is_watched,
            egress_ip,
            is_limited: rates != [0; 2],
        };
        for (&endpoint, attachment) in &container.endpoints {
            let vni = intent.networks.get(&attachment.endpoint.network).map(|network| network.vni);
            self.tables.guards.insert(endpoint, GuardEntry { vni, endpoint, is_watched, ..on_bridge });
        }
        self.tables.guards.extend(container.bridges.iter().map(|port| (port.ifindex, on_bridge)));
        self.tables.limits.extend(on_bridge.is_limited.then_some((container.id(), rates)));
    }

    /// Adds the guard of a host's endpoint, which no policy selects, and to which nobody may open a connection.
    fn guard_host(&mut self, device: u32, attachment: &Attachment, intent: &Intent) {
        let guard = GuardEntry {
            policy_set: Id::ANYBODY,
            epoch: self.book.epoch(),
            container: container_id(&attachment.netns),
            vni: intent.networks.get(&attachment.endpoint.network).map(|network| network.vni),
            endpoint: device,
            modes: [None, Some(PolicyMode::Enforce)],
            is_watched: true,
            is_recorded: false,
            egress_ip: None,
            is_limited: false,
        };
        self.tables.guards.insert(device, guard);
    }
}
