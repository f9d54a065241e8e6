//! Keeps what was computed for each of a node's containers, so that one more container does not cost what all of them cost.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, Name, NetworkId};

use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;

/// A value for each container. It may depend on the container's endpoints, on their networks and services, on the policies and on the
/// floating addresses, and on nothing else.
#[derive(Debug, Clone)]
pub struct PerContainer<T> {
    /// Those parts of the intent, as of the last update.
    intent: Intent,
    attachments: SharedMap<EndpointId, Attachment>,
    containers: BTreeMap<NetnsId, (Vec<Attachment>, T)>,
}

/// The networks and services that differ between two intents.
struct Differences<'a> {
    networks: BTreeSet<NetworkId>,
    services: BTreeSet<&'a Name>,
    /// Whether something differs that may concern any container.
    concern_all: bool,
}

impl<T> PerContainer<T> {
    /// Computes the values of the containers that are new, or that a change concerns. `compute` gets the endpoints of one container in
    /// the order of `attachments`. Returns the values that are replaced or removed, or `None` if all stays as it is.
    pub fn update<'a>(
        &mut self,
        attachments: &'a SharedMap<EndpointId, Attachment>,
        intent: &Intent,
        mut compute: impl FnMut(&[&'a Attachment]) -> T,
    ) -> Option<Vec<T>> {
        let parts = Intent {
            networks: intent.networks.clone(),
            services: intent.services.clone(),
            policies: intent.policies.clone(),
            floating: intent.floating.clone(),
            ..Intent::default()
        };
        let before = std::mem::replace(&mut self.intent, parts);
        let differences = Differences::between(&before, intent);
        let former = std::mem::replace(&mut self.attachments, attachments.clone());
        let changes = attachments.changes_since(&former).flat_map(|(_, old, new)| [old, new]).flatten();
        let mut changed = Vec::from_iter(changes);
        if !differences.is_empty() {
            changed.extend(attachments.values().filter(|it| differences.concern(it)));
        }
        let has_changed = !changed.is_empty();
        changed.sort_by_key(|it| it.netns.id);
        let mut outdated = Vec::new();
        for changed in changed.chunk_by(|one, other| one.netns.id == other.netns.id) {
            let netns = changed[0].netns.id;
            let mut ids = BTreeSet::from_iter(changed.iter().map(|it| it.endpoint.id));
            if let Some((known, value)) = self.containers.remove(&netns) {
                ids.extend(known.iter().map(|it| it.endpoint.id));
                outdated.push(value);
            }
            let current = ids.iter().filter_map(|id| attachments.get(id));
            let endpoints = Vec::from_iter(current.filter(|it| it.netns.id == netns));
            if !endpoints.is_empty() {
                self.containers
                    .insert(netns, (endpoints.iter().copied().cloned().collect(), compute(&endpoints)));
            }
        }
        has_changed.then_some(outdated)
    }

    /// The endpoints and the value of each container, in the order of the namespaces' ids.
    pub fn iter(&self) -> impl Iterator<Item = (&[Attachment], &T)> {
        self.containers.values().map(|(endpoints, value)| (endpoints.as_slice(), value))
    }

    /// The value of a container.
    pub fn get(&self, netns: NetnsId) -> Option<&T> {
        self.containers.get(&netns).map(|(_, value)| value)
    }

    /// Calls `visit` with the endpoints and the value of these containers, or of all.
    pub fn visit(&mut self, only: Option<&BTreeSet<NetnsId>>, mut visit: impl FnMut(&[Attachment], &mut T)) {
        let Some(only) = only else {
            return self.containers.values_mut().for_each(|(all, value)| visit(all, value));
        };
        for netns in only {
            self.containers.entry(*netns).and_modify(|(all, value)| visit(all, value));
        }
    }
}

impl<T> Default for PerContainer<T> {
    fn default() -> Self {
        Self { intent: Intent::default(), attachments: SharedMap::default(), containers: BTreeMap::new() }
    }
}

impl<'a> Differences<'a> {
    fn between(before: &'a Intent, after: &'a Intent) -> Self {
        let services = after.services.changes_since(&before.services).flat_map(|(_, old, new)| [old, new]);
        Self {
            networks: after.networks.changes_since(&before.networks).map(|(id, ..)| *id).collect(),
            services: services.flatten().map(|service| &service.name).collect(),
            concern_all: (&before.policies, &before.floating) != (&after.policies, &after.floating),
        }
    }

    fn is_empty(&self) -> bool {
        !self.concern_all && self.networks.is_empty() && self.services.is_empty()
    }

    fn concern(&self, Attachment { endpoint, .. }: &Attachment) -> bool {
        let member = endpoint.service.as_ref().map(|it| &it.service);
        let mut services = member.into_iter().chain(endpoint.declaration().map(|it| &it.service));
        self.concern_all
            || self.networks.contains(&endpoint.network)
            || services.any(|name| self.services.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{Policy, PolicyMode};

    use super::*;
    use crate::fixtures::{World, attachment, bare_service, create, membership, netns, network};

    #[test]
    fn only_the_containers_that_a_change_concerns_are_computed_again() {
        let mut world = World::new();
        let mut values = PerContainer::default();
        let mynet = world.network("mynet");
        let mut computed = |world: &World| {
            let mut computed = Vec::new();
            let outdated =
                values.update(&world.attachments, &world.intent, |it| computed.push(it[0].netns.id.ino));
            (computed, outdated.map(|all| all.len()))
        };
        (1..=3).for_each(|n| world.add_local(attachment(n, &mynet, [10, 1, 0, n])));
        assert_eq!(computed(&world), (vec![1, 2, 3], Some(0)));

        let mut other = network(&mut world.intent, create(2, "other", &[])).unwrap();
        assert_eq!(computed(&world), (vec![], None));
        let mut second = Attachment { netns: netns(2), ..attachment(4, &other, [10, 0, 0, 4]) };
        second.endpoint.service = membership(1, 1);
        world.add_local(second);
        assert_eq!(computed(&world), (vec![2], Some(1)));
        let service = bare_service(1, &[&other]);
        world.intent.services.insert(service.id, service);
        assert_eq!(computed(&world), (vec![2], Some(1)));
        other.options.internal = true;
        world.intent.networks.insert(other.id, other);
        assert_eq!(computed(&world), (vec![2], Some(1)));

        world.attachments.remove(&EndpointId::from_bytes([1; 16]));
        assert_eq!(computed(&world), (vec![], Some(1)));
        let policy = Policy::new("p".parse().unwrap(), "all".parse().unwrap(), PolicyMode::Learn);
        world.intent.policies.insert(policy.name.clone(), policy);
        assert_eq!(computed(&world), (vec![2, 3], Some(2)));
        world.attachments.get_mut(&EndpointId::from_bytes([4; 16])).unwrap().netns = netns(3);
        assert_eq!(computed(&world), (vec![2, 3], Some(2)));
        assert!(values.iter().map(|(endpoints, ())| endpoints.len()).eq([1, 2]));
    }
}
