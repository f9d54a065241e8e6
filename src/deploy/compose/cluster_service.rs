//! Decides the requests that keep the cluster's service for a service of the file. Its ports and options follow the containers'
//! labels, as always. Only what it needs to stand in for the containers is set here, before the first of them starts, and a
//! port's new target after that.

use overlay_api::model::{Endpoint, Labels, Publish};
use overlay_api::{ServiceCreate, ServiceDetail, ServiceUpdate, Unpublish};
use overlay_core::cluster::intent::ServiceChange;
use overlay_core::cluster::model::Service;
use overlay_core::services::declared::restrict_to;
use overlay_core::services::stand_in::{ALIASES_LABEL, AWAIT_LABEL, Awaited};

use super::{ComposeContainer, PROJECT_LABEL, ServicePlan};

/// A request about a service of the cluster.
#[derive(Debug, Clone)]
pub enum ServiceRequest {
    /// Creates the service.
    Create(ServiceCreate),
    /// Changes the service.
    Update(ServiceUpdate),
}

impl ServicePlan<'_> {
    /// Returns the request that creates the cluster's service, or corrects the one that is `found`. Without `awaited`, it keeps what
    /// it awaits.
    pub fn service_request(
        &self,
        project: &str,
        found: Option<&ServiceDetail>,
        awaited: Option<&Awaited>,
    ) -> Option<ServiceRequest> {
        let wanted =
            self.cluster_service.as_ref().filter(|_| self.hosts.values().any(|host| host.count > 0))?;
        let present = found.map(|it| Service::from(it.service.clone()));
        let follows_labels = present.as_ref().is_none_or(Service::follows_labels);
        let awaited = awaited.cloned().or_else(|| present?.awaited).unwrap_or(Awaited::AnyPort);
        let mut labels = Labels::from([pair((AWAIT_LABEL, &awaited.to_string()))]);
        labels.extend(wanted.has_aliases.then(|| pair(ALIASES_LABEL)));
        // Otherwise the networks that the change names would be an operator's.
        labels.extend(follows_labels.then(|| pair(Service::FOLLOWS_LABELS)));
        let Some(ServiceDetail { service, network_names, .. }) = found else {
            labels.extend([pair((PROJECT_LABEL, project))]);
            return Some(ServiceRequest::Create(ServiceCreate {
                name: self.service.cluster_service.clone(),
                networks: self.networks.iter().map(ToString::to_string).collect(),
                publish: Vec::new(),
                options: Default::default(),
                labels,
            }));
        };
        // The agents take a container in other networks for another application's, unless its service is there already.
        let is_moving = wanted.changes_networks && follows_labels;
        let networks = self.networks.iter().filter(|name| is_moving && !network_names.contains(name));
        let aliases = ALIASES_LABEL.0.to_owned();
        let change = ServiceUpdate {
            networks_add: networks.map(ToString::to_string).collect(),
            labels_rm: Vec::from_iter(
                Some(aliases).filter(|key| !wanted.has_aliases && service.labels.contains_key(key)),
            ),
            ..ServiceUpdate::default()
        };
        let has_labels = labels.iter().all(|(key, value)| service.labels.get(key) == Some(value));
        (change != ServiceUpdate::default() || !has_labels)
            .then_some(ServiceRequest::Update(ServiceUpdate { labels_add: labels, ..change }))
    }
}

/// Returns the change that gives a service the ports of a container, where other containers have kept them for their own targets.
pub fn retarget(service: &Service, container: &ComposeContainer) -> Option<ServiceUpdate> {
    let publish_add = Vec::from_iter(
        container.published().filter(|it| !service.publish.contains(it) && service.leaves_to_labels(it)),
    );
    let former = service.publish.iter().filter(|it| Publish::first_shared(&[**it], &publish_add).is_some());
    let publish_rm =
        former.map(|it| Unpublish { published: it.published(), protocol: it.protocol() }).collect();
    (!publish_add.is_empty()).then(|| ServiceUpdate {
        publish_rm,
        publish_add,
        labels_add: Labels::from([pair(Service::FOLLOWS_LABELS)]),
        ..ServiceUpdate::default()
    })
}

/// Returns the change that gives a service the restrictions of these backends, unless it has them.
pub fn restriction_update(service: &Service, backends: &[&Endpoint]) -> Option<ServiceUpdate> {
    let ServiceChange { options, labels_rm, mut labels_add, .. } = restrict_to(service, backends);
    labels_add.extend([pair(Service::FOLLOWS_LABELS)]);
    (!labels_rm.is_empty()).then(|| ServiceUpdate { options, labels_add, ..ServiceUpdate::default() })
}

fn pair((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.to_owned())
}
