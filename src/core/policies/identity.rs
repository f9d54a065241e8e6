//! Who a container is. All of it stands in the endpoint's own record, so no node knows an endpoint without its identity.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::EndpointId;
use overlay_api::model::{Endpoint, IDENTITY_LABEL, Labels, NodeId, Selector, SelectorKey, TAG_LABEL, Term};
use serde::{Deserialize, Serialize};

use super::per_container::PerContainer;
use crate::cluster::facts::{OwnEndpoints, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;

/// The label with which a container's further endpoints name its first one, see [`Announced`].
const SIBLING_LABEL: &str = "overlay.sibling";

/// What selectors see of an endpoint, or of a container with all its endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    project: Option<String>,
    /// The service in the project comes first. One of the cluster may have the same name.
    services: Vec<String>,
    /// The container's name comes first.
    names: Vec<String>,
    networks: Vec<String>,
    tags: Labels,
    /// Whether Docker has not yet told the project, the services and the tags.
    is_incomplete: bool,
}

impl Identity {
    /// The identity of a container with these endpoints, or of one endpoint.
    pub fn of<'a>(endpoints: impl IntoIterator<Item = &'a Endpoint>, intent: &Intent) -> Self {
        let (mut identity, mut of_cluster) = (Self::default(), Vec::new());
        for endpoint in endpoints {
            let told = endpoint.labels.get(IDENTITY_LABEL);
            identity.is_incomplete |= told.is_none() && endpoint.is_joined_by_docker();
            match told.map(|text| text.split_once('/').ok_or(text)) {
                Some(Ok((project, service))) if is_value(project) && is_value(service) => {
                    (identity.project, identity.services) =
                        (Some(project.to_owned()), vec![service.to_owned()]);
                }
                Some(Err(name)) => add(&mut identity.names, name),
                _ => {}
            }
            let declared = endpoint.declaration().map(|it| &it.service);
            for service in endpoint.service.iter().map(|it| &it.service).chain(declared) {
                add(&mut of_cluster, service.as_str());
            }
            add(&mut identity.names, endpoint.name.as_str());
            if let Some(network) = intent.networks.get(&endpoint.network) {
                add(&mut identity.networks, network.name.as_str());
            }
            let tags =
                endpoint.labels.iter().filter_map(|(key, value)| Some((key.strip_prefix(TAG_LABEL)?, value)));
            identity.tags.extend(tags.map(|(key, value)| (key.to_owned(), value.clone())));
        }
        identity.services.append(&mut of_cluster);
        identity.networks.sort();
        identity
    }

    /// What a [workload](Self::workload) tells of its containers.
    pub(super) fn of_workload(workload: &Selector) -> Self {
        let mut identity = Self::default();
        for term in workload.terms().filter(|term| !term.is_negated) {
            let Some(value) = term.values.first().cloned() else { continue };
            match &term.key {
                SelectorKey::Project => identity.project = Some(value),
                SelectorKey::Service => identity.services.push(value),
                SelectorKey::Name => identity.names.push(value),
                SelectorKey::Tag(key) => drop(identity.tags.insert(key.clone(), value)),
                _ => {}
            }
        }
        identity
    }

    /// This node's containers, each with its endpoints.
    pub fn of_local<'a>(
        attachments: impl IntoIterator<Item = &'a Attachment>,
        intent: &Intent,
    ) -> impl Iterator<Item = (Self, Vec<&'a Attachment>)> {
        let mut containers: BTreeMap<NetnsId, Vec<&Attachment>> = BTreeMap::new();
        attachments.into_iter().for_each(|it| containers.entry(it.netns.id).or_default().push(it));
        containers.into_values().map(|all| (Self::of(all.iter().map(|it| &it.endpoint), intent), all))
    }

    /// The container of an endpoint on the node `owner`. `own` are the attachments of the node `me`.
    pub fn of_container(
        (owner, endpoint): (NodeId, &Endpoint),
        (me, own): (NodeId, &SharedMap<EndpointId, Attachment>),
        intent: &Intent,
        view: &View,
    ) -> Self {
        match own.get(&endpoint.id).filter(|_| owner == me) {
            Some(local) => Self::of(
                own.values().filter(|it| it.netns.id == local.netns.id).map(|it| &it.endpoint),
                intent,
            ),
            None => Self::of(
                view.endpoints_of(owner).filter(|it| container_key(it) == container_key(endpoint)),
                intent,
            ),
        }
    }

    /// The containers of one node's [announced](Announced) endpoints, each with its endpoints.
    pub fn of_node<'a>(
        endpoints: impl IntoIterator<Item = &'a Endpoint>,
        intent: &Intent,
    ) -> impl Iterator<Item = (Self, Vec<&'a Endpoint>)> {
        let mut containers: BTreeMap<_, Vec<&Endpoint>> = BTreeMap::new();
        endpoints.into_iter().for_each(|it| containers.entry(container_key(it)).or_default().push(it));
        containers.into_values().map(|all| (Self::of(all.iter().copied(), intent), all))
    }

    /// The container as the other end of a connection through this endpoint: it is in that one's network alone.
    #[must_use]
    pub fn through(self, endpoint: &Endpoint, intent: &Intent) -> Self {
        Self {
            networks: Vec::from_iter(intent.networks.get(&endpoint.network).map(|it| it.name.to_string())),
            ..self
        }
    }

    /// Whether the selector matches. `None` if that depends on what Docker has not told yet.
    pub fn matches(&self, selector: &Selector) -> Option<bool> {
        let mut is_known = true;
        for term in selector.terms() {
            match self.meets(term) {
                Some(false) => return Some(false),
                met => is_known &= met.is_some(),
            }
        }
        is_known.then_some(true)
    }

    /// The container's Compose project.
    pub(super) fn project(&self) -> Option<&str> {
        self.project.as_deref()
    }

    /// The container's project, if a rule with this selector means the container only for others of that project. Any project may
    /// have a service `api`, whereas the name of a service of the cluster is unique.
    pub(super) fn confined_to(&self, selector: &Selector) -> Option<&str> {
        let is_in_cluster = |term: &Term| self.services.iter().skip(1).any(|it| term.values.contains(it));
        self.project().filter(|_| !relative_terms(selector).all(is_in_cluster))
    }

    /// Whether a rule of a container of `project`, or of none, does not mean this one, even if its selector matches.
    pub(super) fn is_namesake(&self, selector: &Selector, project: Option<&str>) -> bool {
        self.confined_to(selector).is_some_and(|own| Some(own) != project)
    }

    fn meets(&self, term: &Term) -> Option<bool> {
        let has_one =
            self.values(&term.key).iter().any(|value| term.values.is_empty() || term.values.contains(value));
        let is_open = !has_one && self.is_incomplete && term.key != SelectorKey::Network;
        (!is_open).then_some(has_one != term.is_negated)
    }

    pub(super) fn values(&self, key: &SelectorKey) -> &[String] {
        match key {
            SelectorKey::Project => self.project.as_slice(),
            SelectorKey::Service => &self.services,
            SelectorKey::Name => &self.names,
            SelectorKey::Network => &self.networks,
            SelectorKey::Tag(key) => self.tags.get(key).map_or(&[], std::slice::from_ref),
            _ => &[],
        }
    }

    /// Each key with each of its values.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (SelectorKey, &String)> {
        let fixed = [SelectorKey::Project, SelectorKey::Service, SelectorKey::Name, SelectorKey::Network];
        let keys = fixed.into_iter().chain(self.tags.keys().cloned().map(SelectorKey::Tag));
        keys.flat_map(|key| self.values(&key).iter().map(move |value| (key.clone(), value)))
    }

    /// The selector for this container and its replicas, which stays the same when they are replaced.
    pub fn workload(&self) -> Selector {
        let service = self.services.first().map(|service| Term::is(SelectorKey::Service, service));
        let project = self.project.iter().map(|project| Term::is(SelectorKey::Project, project));
        let tags = self.tags.iter().filter(|(key, value)| is_value(key) && is_value(value));
        let by_tags: Selector =
            tags.map(|(key, value)| Term::is(SelectorKey::Tag(key.clone()), value)).collect();
        // Without one of its tags, the selector would also match containers that differ in that one.
        let is_exact = by_tags.terms().count() == self.tags.len() || self.names.is_empty();
        let by_tags = if is_exact { by_tags } else { Selector::default() };
        let is_usable =
            |it: &Selector| it.terms().next().is_some() && it.to_string().len() <= Selector::MAX_LENGTH / 2;
        let found = [project.chain(service).collect(), by_tags].into_iter().find(is_usable);
        found.unwrap_or_else(|| {
            self.names.iter().take(1).map(|name| Term::is(SelectorKey::Name, name)).collect()
        })
    }

    /// The bytes of its values as they are stored, with their quotes.
    pub(super) fn text_size(&self) -> usize {
        let values = self.project.iter().chain(&self.services).chain(&self.names).chain(&self.networks);
        values.chain(self.tags.keys()).chain(self.tags.values()).map(|text| text.len() + 3).sum()
    }

    /// An estimate of the memory that it takes together with its [workload](Self::workload), in bytes.
    pub(super) fn size(&self) -> usize {
        1200 + 500 * self.tags.len() + 2 * self.text_size()
    }

    /// Whether Docker has told all of it.
    pub const fn is_complete(&self) -> bool {
        !self.is_incomplete
    }

    /// This identity without the names that tell replicas apart, unless they are among `used`.
    #[must_use]
    pub fn without_own_names(mut self, used: &BTreeSet<&String>) -> Self {
        if self.workload().terms().all(|term| term.key != SelectorKey::Name) {
            self.names.retain(|name| used.contains(name));
        }
        self
    }
}

/// A node's endpoints as it announces them. Facts do not tell namespaces, so while there are policies, each further endpoint of a
/// container has a label with the id of the first.
#[derive(Debug, Default)]
pub struct Announced {
    containers: PerContainer<Vec<EndpointId>>,
    endpoints: OwnEndpoints,
}

impl Announced {
    /// Returns the endpoints in networks that exist. The map shares those of unchanged containers with the last one.
    pub fn update(&mut self, own: &SharedMap<EndpointId, Attachment>, intent: &Intent) -> OwnEndpoints {
        let mut new = Vec::new();
        let outdated = self.containers.update(own, intent, |all| {
            let first = all[0].endpoint.id;
            for attachment in all.iter().filter(|it| intent.networks.contains_key(&it.endpoint.network)) {
                let mut endpoint = attachment.endpoint.clone();
                if !intent.policies.is_empty() && first != endpoint.id {
                    endpoint.labels.insert(SIBLING_LABEL.to_owned(), first.to_string());
                }
                new.push((endpoint.id, endpoint));
            }
            all.iter().map(|it| it.endpoint.id).collect()
        });
        for id in outdated.iter().flatten().flatten() {
            self.endpoints.remove(id);
        }
        self.endpoints.extend(new);
        self.endpoints.clone()
    }
}

/// What the announced endpoints of one container have in common.
pub(crate) fn container_key(endpoint: &Endpoint) -> EndpointId {
    endpoint.labels.get(SIBLING_LABEL).and_then(|id| id.parse().ok()).unwrap_or(endpoint.id)
}

/// The conditions that name services, in a selector that says nothing about the project.
pub(super) fn relative_terms(selector: &Selector) -> impl Iterator<Item = &Term> {
    let is_open = selector.terms().all(|term| term.key != SelectorKey::Project);
    selector.terms().filter(move |it| {
        is_open && it.key == SelectorKey::Service && !it.is_negated && !it.values.is_empty()
    })
}

/// Another node may announce any text.
fn is_value(text: &str) -> bool {
    Selector::is_word(text) && text.len() <= Selector::MAX_LENGTH / 5
}

fn add(values: &mut Vec<String>, value: &str) {
    if is_value(value) && !values.iter().any(|known| known == value) {
        values.push(value.to_owned());
    }
}
