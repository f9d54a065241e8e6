//! Decides which [outdated](crate::services::outdated) containers a node stops. In doubt, a container goes on running.

use std::collections::BTreeSet;

use overlay_api::model::{CONTAINER_LABEL, Endpoint, EndpointId, NodeId};

use super::busy::is_busy;
use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::model::release::{Mark, Release};
use crate::cluster::shared::SharedMap;
use crate::services::outdated::{among, compose_service};
use crate::services::status::BackendStatus;

/// Returns the ids of the outdated containers on the node `me` whose service is removed, or has a current container that serves.
/// `now` is in seconds since the Unix epoch.
pub fn superseded(
    intent: &Intent,
    view: &View,
    me: NodeId,
    own: &SharedMap<EndpointId, Attachment>,
    now: u64,
) -> BTreeSet<String> {
    let container = |endpoint: &Endpoint| {
        let (project, service) = compose_service(endpoint)?;
        let mark = Mark::of(intent.projects_on(me), project, service)?;
        Release::of_endpoint(&endpoint.labels).filter(|release| mark.outdates(Some(*release)))?;
        let row = |node: &NodeId| intent.projects_on(*node).projects.get(project);
        let is_unfinished = is_busy(intent, project, now)
            || intent.nodes.keys().filter_map(row).any(|it| it.attempt.is_some());
        // A spare stops when its home is back, so it replaces nothing.
        let has_spare = |node: &NodeId| row(node).is_some_and(|it| it.spares.contains_key(service));
        let all = Vec::from_iter(
            view.endpoints_with(me, own).filter(|(_, it)| compose_service(it) == Some((project, service))),
        );
        let replaces = |(node, other): &(NodeId, &Endpoint)| {
            let status = BackendStatus::announced(intent, view, *node, other);
            let is_current = Release::of_endpoint(&other.labels).is_some_and(|it| !mark.outdates(Some(it)));
            is_current && status.serves() && status.presence == Presence::Present && !has_spare(node)
        };
        let is_replaced =
            all.iter().any(replaces) && among(intent, all.iter().copied()).contains(&endpoint.id);
        let is_removed = Mark::parse(Mark::REMOVED).as_ref() == Some(&mark);
        let stops = (is_replaced || is_removed) && !is_unfinished && !has_spare(&me);
        endpoint.labels.get(CONTAINER_LABEL).filter(|_| stops).cloned()
    };
    own.values().map(|it| &it.endpoint).filter(|it| it.is_joined_by_docker()).filter_map(container).collect()
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{CONNECTION_LABEL, ContainerInfo, HealthState};

    use super::*;
    use crate::fixtures::{World, attachment, node_id, set_mark, set_release};

    /// This node has the container `old`, and node 2 has a current one.
    fn stops(change: impl FnOnce(&mut World, &mut Attachment)) -> bool {
        let mut world = World::new();
        let [mut old, mut new] = [1, 2].map(|n| attachment(n, &world.network("mynet"), [10, 1, 0, n]));
        old.endpoint
            .labels
            .extend([CONTAINER_LABEL, CONNECTION_LABEL].map(|key| (key.to_owned(), "old".to_owned())));
        set_release(&mut old.endpoint, "r1/amd64/a");
        set_release(&mut new.endpoint, "r2/amd64/a");
        set_mark(&mut world.intent, 1, "r2/amd64/a");
        world.add_local(old);
        world.add_remote(2, new.clone());
        change(&mut world, &mut new);
        world.view.node_view_mut(node_id(2)).endpoints.insert(new.endpoint.id, new.endpoint);
        superseded(&world.intent, &world.view, world.me, &world.attachments, 100).contains("old")
    }

    fn set_row(world: &mut World, n: u8, change: impl FnOnce(&mut crate::projects::HostProjects)) {
        let mut rows = world.intent.projects_on(node_id(n)).clone();
        rows.projects.entry("shop".to_owned()).or_default();
        change(&mut rows);
        world.intent.project_table.hosts.insert(node_id(n), rows);
    }

    #[test]
    fn an_outdated_container_stops_only_if_a_current_one_is_known_to_serve() {
        assert!(stops(|_, _| {}));
        assert!(!stops(|world, _| set_mark(&mut world.intent, 1, "r1/amd64/a r2/amd64/a")));
        assert!(!stops(|world, _| set_mark(&mut world.intent, 1, Mark::UNKNOWN)));
        assert!(!stops(|_, new| set_release(&mut new.endpoint, "r3/amd64/a")));
        let starting = ContainerInfo { health: Some(HealthState::Starting), ..ContainerInfo::default() };
        assert!(!stops(|_, new| new.endpoint.container_info = Some(starting)));
        for presence in [Presence::Unattended, Presence::Silent] {
            assert!(!stops(|world, _| world.view.set_presence(node_id(2), presence)));
        }
    }

    #[test]
    fn no_container_stops_during_a_deployment_after_a_failed_one_or_for_a_spare() {
        for n in [1, 2] {
            assert!(stops(|world, _| set_row(world, n, |_| {})));
            assert!(!stops(|world, _| set_row(world, n, |it| it
                .projects
                .get_mut("shop")
                .unwrap()
                .attempt = Some(1))));
            let spare = [("web".to_owned(), Default::default())].into();
            assert!(!stops(
                |world, _| set_row(world, n, |it| it.projects.get_mut("shop").unwrap().spares = spare)
            ));
        }
        assert!(!stops(
            |world, _| set_row(world, 1, |it| it.locks = [("compose.shop".to_owned(), 120)].into())
        ));
    }

    #[test]
    fn the_container_of_a_removed_service_needs_no_successor() {
        assert!(stops(|world, new| {
            set_mark(&mut world.intent, 1, Mark::REMOVED);
            new.endpoint.labels.clear();
        }));
    }
}
