//! Containers of an earlier release, on a host that a deployment could not reach. They get clients only if no current container
//! serves.

use std::collections::BTreeSet;

use overlay_api::model::{Endpoint, EndpointId, IDENTITY_LABEL, Labels, NodeId};

use super::backends::{Fitness, fitness};
use crate::cluster::intent::Intent;
use crate::cluster::model::release::UNNAMED;
use crate::cluster::model::release::{Mark, Release};

/// Why a backend is on standby, for users.
pub const STANDBY: &str = "outdated: it gets clients only if no current backend serves";

/// Returns the outdated ones of these endpoints.
///
/// An `overlayctl` of 0.2.0 deploys without changing the marks. So a release is current also if a healthy container has it on
/// a node without a mark, where only the last deployment or a later one can have put it.
pub fn among<'a>(
    intent: &Intent,
    endpoints: impl IntoIterator<Item = (NodeId, &'a Endpoint)>,
) -> BTreeSet<EndpointId> {
    let has_marks = |node: &NodeId| {
        intent.projects_on(*node).projects.values().any(|project| !project.current.is_empty())
    };
    let endpoints = Vec::from_iter(endpoints);
    if !endpoints.iter().any(|(node, _)| has_marks(node)) {
        return BTreeSet::new();
    }
    let mut suspects = Vec::new();
    let mut deployed = BTreeSet::new();
    for (node, endpoint) in endpoints {
        let Some((project, service)) = compose_service(endpoint) else { continue };
        let release = Release::of_endpoint(&endpoint.labels);
        let key =
            release.filter(|it| it.revision != UNNAMED).map(|it| (project, service, it.revision, it.image));
        match Mark::of(intent.projects_on(node), project, service) {
            Some(mark) if mark.outdates(release) => suspects.push((endpoint.id, key)),
            None if fitness(endpoint) == Fitness::Healthy => deployed.extend(key),
            _ => {}
        }
    }
    suspects.retain(|(_, key)| key.is_none_or(|key| !deployed.contains(&key)));
    suspects.into_iter().map(|(id, _)| id).collect()
}

/// The mark of `node`, if it outdates the container whose endpoints have these labels. Such a container must not give its service
/// the options and ports of its release back.
pub fn mark_against<'a>(intent: &'a Intent, node: NodeId, labels: &Labels) -> Option<Mark<'a>> {
    let (project, service) = labels.get(IDENTITY_LABEL)?.split_once('/')?;
    let mark = Mark::of(intent.projects_on(node), project, service)?;
    mark.outdates(Some(Release::of_endpoint(labels)?)).then_some(mark)
}

/// The Compose project and service of an endpoint's container. One of `compose run` is of no service.
pub fn compose_service(endpoint: &Endpoint) -> Option<(&str, &str)> {
    let one_off = endpoint.container_info.as_ref().and_then(|it| it.labels.get("com.docker.compose.oneoff"));
    endpoint.labels.get(IDENTITY_LABEL).filter(|_| one_off.is_none_or(|it| it != "True"))?.split_once('/')
}
