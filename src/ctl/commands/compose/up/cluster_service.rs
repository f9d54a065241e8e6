//! Keeps the cluster's service for a service of the file. Its ports and options follow the containers' labels, as always. Only
//! what it needs to stand in for the containers is set here, before the first of them starts, and a port's new target after that.

use overlay_api::model::{Labels, Publish, Service};
use overlay_api::{ServiceCreate, ServiceUpdate, Unpublish, routes};
use overlay_core::cluster::typed::TypedService;
use overlay_core::services::stand_in::{ALIASES_LABEL, AWAIT_LABEL, Awaited};
use overlay_deploy::compose::{PROJECT_LABEL, ServicePlan};

use crate::commands::compose::hosts::Host;
use crate::error::Error;
use crate::list::unless_gone;

/// Creates the service or corrects its labels. Without `awaited`, it keeps what it awaits.
pub(super) fn ensure(
    manager: &Host,
    project: &str,
    plan: &ServicePlan<'_>,
    awaited: Option<&Awaited>,
) -> Result<(), Error> {
    let Some(cluster_service) =
        plan.cluster_service.as_ref().filter(|_| plan.hosts.values().any(|host| host.count > 0))
    else {
        return Ok(());
    };
    let found = unless_gone(manager.call(routes::INSPECT_SERVICE.request(cluster_service.name.as_str())))?;
    let found = found.map(|detail| detail.service).filter(|service| service.name == cluster_service.name);
    let awaited = awaited
        .cloned()
        .or_else(|| TypedService::of(&found.as_ref()?.labels).awaited)
        .unwrap_or(Awaited::AnyPort);
    let mut labels = Labels::from([pair((AWAIT_LABEL, &awaited.to_string()))]);
    labels.extend(cluster_service.has_aliases.then(|| pair(ALIASES_LABEL)));
    // Any change would take the service from the containers' labels.
    labels.extend(found.as_ref().is_none_or(Service::follows_labels).then(|| pair(Service::FOLLOWS_LABELS)));
    let Some(service) = found else {
        labels.extend([pair((PROJECT_LABEL, project))]);
        let networks = plan.networks.iter().map(ToString::to_string).collect();
        let name = cluster_service.name.clone();
        let publish = Vec::new();
        let options = Default::default();
        return match manager.call(routes::CREATE_SERVICE.request(&ServiceCreate {
            name,
            networks,
            publish,
            options,
            labels,
        })) {
            // Two services of the file may have the same one.
            Err(error) if !error.is_conflict() => Err(error),
            _ => Ok(()),
        };
    };
    let aliases = Some(ALIASES_LABEL.0.to_owned())
        .filter(|key| !cluster_service.has_aliases && service.labels.contains_key(key));
    if aliases.is_none() && labels.iter().all(|(key, value)| service.labels.get(key) == Some(value)) {
        return Ok(());
    }
    let change = ServiceUpdate {
        labels_add: labels,
        labels_rm: aliases.into_iter().collect(),
        ..ServiceUpdate::default()
    };
    manager.call(routes::UPDATE_SERVICE.request(&service.id.to_string(), &change)).map(drop)
}

/// Gives the service the ports that the containers before have kept for their own targets.
pub(super) fn retarget(manager: &Host, plan: &ServicePlan<'_>) -> Result<(), Error> {
    let Some(cluster_service) =
        plan.cluster_service.as_ref().filter(|cluster_service| !cluster_service.publish.is_empty())
    else {
        return Ok(());
    };
    let found = unless_gone(manager.call(routes::INSPECT_SERVICE.request(cluster_service.name.as_str())))?;
    let Some(service) = found.map(|detail| detail.service).filter(Service::follows_labels) else {
        return Ok(());
    };
    let publish_add =
        Vec::from_iter(cluster_service.publish.iter().copied().filter(|it| !service.publish.contains(it)));
    if publish_add.is_empty() {
        return Ok(());
    }
    let former = service.publish.iter().filter(|it| Publish::first_shared(&[**it], &publish_add).is_some());
    let change = ServiceUpdate {
        publish_rm: former
            .map(|it| Unpublish { published: it.published(), protocol: it.protocol() })
            .collect(),
        publish_add,
        labels_add: Labels::from([pair(Service::FOLLOWS_LABELS)]),
        ..ServiceUpdate::default()
    };
    manager.call(routes::UPDATE_SERVICE.request(&service.id.to_string(), &change)).map(drop)
}

fn pair((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.to_owned())
}
