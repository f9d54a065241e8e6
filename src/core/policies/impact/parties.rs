//! The containers behind the ends of connections. A record names only a workload, which stands for all of its replicas.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{
    Endpoint, EndpointId, NetworkId, NodeId, Peer, Policy, Ports, Selector, SelectorKey,
};

use super::Evidence;
use super::difference::PolicyDifference;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::policies::identity::Identity;
use crate::policies::records::seen;
use crate::policies::selection::{DIRECTIONS, Selection};

/// A container that runs.
#[derive(Debug)]
pub struct RunningContainer<'a> {
    /// Its node.
    pub node: NodeId,
    /// Who it is.
    pub identity: Identity,
    /// Its endpoints.
    pub endpoints: Vec<&'a Endpoint>,
}

impl<'a> RunningContainer<'a> {
    /// The containers of all nodes. `own` are the attachments of the node `me`.
    pub fn all(
        me: NodeId,
        own: &'a SharedMap<EndpointId, Attachment>,
        intent: &Intent,
        view: &'a View,
    ) -> Vec<Self> {
        let mut all = Vec::new();
        for (identity, attachments) in Identity::of_local(own.values(), intent) {
            all.push(Self {
                node: me,
                identity,
                endpoints: attachments.iter().map(|it| &it.endpoint).collect(),
            });
        }
        for (node, facts) in view.node_views().filter(|(node, _)| *node != me) {
            let containers = Identity::of_node(facts.endpoints.values(), intent);
            all.extend(containers.map(|(identity, endpoints)| Self { node, identity, endpoints }));
        }
        all.retain(|container| !container.endpoints.iter().any(|it| it.is_of_host()));
        all
    }
}

/// The replicas of a workload that no selector tells apart.
pub(super) struct Party<'a> {
    pub(super) identity: Identity,
    /// How many of them run.
    pub(super) replicas: usize,
    /// Whether they may get other rules.
    pub(super) is_affected: bool,
    /// Whether only the workload is known of them, because they have ended and only a node of 0.2.0 has seen them.
    pub(super) is_sketchy: bool,
    /// When the record of the workload began.
    pub(super) since: Option<u64>,
    /// Who they are in each of their networks, and their addresses there.
    pub(super) networks: BTreeMap<NetworkId, (Identity, Vec<IpAddr>)>,
    /// Their ports that services publish.
    pub(super) published: BTreeSet<Ports>,
    difference: &'a PolicyDifference<'a>,
    before: OnceCell<Selection<'a>>,
    after: OnceCell<Selection<'a>>,
}

impl<'a> Party<'a> {
    fn new(identity: Identity, difference: &'a PolicyDifference<'a>) -> Self {
        Self {
            is_affected: difference.affects(&identity),
            identity,
            replicas: 0,
            is_sketchy: false,
            since: None,
            networks: BTreeMap::new(),
            published: BTreeSet::new(),
            difference,
            before: OnceCell::new(),
            after: OnceCell::new(),
        }
    }

    /// Their policies before the change.
    pub(super) fn before(&self) -> &Selection<'a> {
        self.before.get_or_init(|| Selection::of(&self.identity, self.difference.before))
    }

    /// Their policies after it.
    pub(super) fn after(&self) -> &Selection<'a> {
        self.after.get_or_init(|| Selection::of(&self.identity, self.difference.after))
    }

    /// The number of their former and their new rules, in which each policy counts as one more.
    pub(super) fn rule_count(&self) -> usize {
        let count = |selection: &Selection<'_>, direction| -> usize {
            selection
                .in_force(direction)
                .filter_map(|policy| policy.rules(direction))
                .map(|it| it.len() + 1)
                .sum()
        };
        DIRECTIONS.into_iter().map(|way| count(self.before(), way) + count(self.after(), way)).sum()
    }

    fn add_replica(&mut self, container: &RunningContainer<'_>) {
        let intent = self.difference.before;
        self.replicas += 1;
        for endpoint in &container.endpoints {
            let new = || (self.identity.clone().through(endpoint, intent), Vec::new());
            self.networks.entry(endpoint.network).or_insert_with(new).1.extend(endpoint.addresses());
            let service = intent.service_of(endpoint);
            let ports = service.iter().flat_map(|it| &it.publish);
            self.published
                .extend(ports.map(|port| Ports::new(port.protocol().number(), Some(port.targets()))));
        }
    }
}

/// All containers that run or that a record names, by their workloads.
pub(super) struct Parties<'a> {
    pub(super) difference: &'a PolicyDifference<'a>,
    workloads: BTreeMap<Selector, Vec<Party<'a>>>,
}

impl<'a> Parties<'a> {
    pub(super) fn new(difference: &'a PolicyDifference<'a>, evidence: &Evidence<'_>) -> Self {
        let names = names_in_selectors(difference);
        let mut running = BTreeMap::new();
        for container in &evidence.containers {
            let identity = container.identity.clone().without_own_names(&names);
            let party = running.entry(identity.clone()).or_insert_with(|| Party::new(identity, difference));
            party.add_replica(container);
        }
        let mut workloads: BTreeMap<_, Vec<_>> = BTreeMap::new();
        running
            .into_values()
            .for_each(|party| workloads.entry(party.identity.workload()).or_default().push(party));
        for watched in evidence.reports.iter().flat_map(|report| &report.containers) {
            let ended = || vec![Party::new(Identity::clone(&watched.identity), difference)];
            for party in workloads.entry(watched.identity.workload()).or_insert_with(ended) {
                party.since = Some(party.since.map_or(watched.since, |since| since.min(watched.since)));
            }
        }
        for other in seen(&evidence.reports).iter().filter_map(|it| it.other) {
            workloads.entry(other.workload()).or_insert_with(|| vec![Party::new(other.clone(), difference)]);
        }
        Self { difference, workloads }
    }

    /// Adds the end of a connection, if it is a container of which nothing else is known.
    pub(super) fn add(&mut self, end: &Peer) {
        if let Peer::Containers(workload) = end
            && !self.workloads.contains_key(workload)
        {
            let party =
                Party { is_sketchy: true, ..Party::new(Identity::of_workload(workload), self.difference) };
            self.workloads.insert(workload.clone(), vec![party]);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Party<'a>> {
        self.workloads.values().flatten()
    }

    /// The containers that an end of a connection stands for.
    pub(super) fn of(&self, end: &Peer) -> &[Party<'a>] {
        match end {
            Peer::Containers(workload) => self.workloads.get(workload).map_or(&[], Vec::as_slice),
            _ => &[],
        }
    }
}

/// The names of containers that the former or the new policies have.
fn names_in_selectors<'a>(difference: &PolicyDifference<'a>) -> BTreeSet<&'a String> {
    let selectors_of = |policy: &'a Policy| {
        let peers = policy.all_rules().filter_map(|(_, rule)| match &rule.peer {
            Peer::Containers(selector) => Some(selector),
            _ => None,
        });
        peers.chain([&policy.selector])
    };
    let policies = difference.before.policies.values().chain(difference.after.policies.values());
    let terms = policies.flat_map(selectors_of).flat_map(Selector::terms);
    terms.filter(|term| term.key == SelectorKey::Name).flat_map(|term| &term.values).collect()
}
