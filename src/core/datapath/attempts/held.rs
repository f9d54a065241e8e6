//! Finds the attempts that have failed because their server was [held](crate::containers::holds). They count as no failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use super::{Attempt, Way};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// How long an ended hold is remembered. An attempt is unanswered after 2 s, and is read up to 1 s later.
const MEMORY: Duration = Duration::from_secs(5);

/// The endpoints of all nodes that are held, or were a moment ago.
#[derive(Debug, Default)]
pub struct HeldServers {
    view: Arc<View>,
    /// The held endpoints, each with the end of its hold once that is known.
    servers: BTreeMap<(NodeId, EndpointId), (Endpoint, Option<Duration>)>,
}

impl HeldServers {
    /// Updates the held endpoints from the current facts. Only nodes whose facts have changed cost anything.
    pub fn follow(&mut self, view: &Arc<View>, now: Duration) {
        for node in view.changed_nodes(&self.view) {
            for (_, (_, end)) in self.servers.iter_mut().filter(|((owner, _), _)| *owner == node) {
                end.get_or_insert(now);
            }
            let held = view.endpoints_of(node).filter(|endpoint| endpoint.is_held());
            self.servers.extend(held.map(|it| ((node, it.id), (it.clone(), None))));
        }
        self.view = Arc::clone(view);
        self.servers.retain(|_, (_, end)| end.is_none_or(|end| now < end + MEMORY));
    }

    /// Whether a hold explains that the client has not had its answer at once.
    pub fn explain(&self, attempt: &Attempt, intent: &Intent) -> bool {
        let is_its_server = |endpoint: &Endpoint| {
            // A container asks a published port like any port outside, so its node selects no backend for it.
            let service = intent.service_of(endpoint);
            let mut ports = service.into_iter().flat_map(|service| &service.publish);
            attempt.backend == Some(endpoint.id)
                || endpoint.addresses().any(|address| address == attempt.server.ip())
                || attempt.way == Way::Outside
                    && ports.any(|it| it.published().contains(attempt.server.port()))
        };
        !attempt.is_good() && self.servers.values().any(|(endpoint, _)| is_its_server(endpoint))
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::HELD_LABEL;

    use super::super::{AttemptLocation, AttemptOutcome};
    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn a_hold_explains_failures_at_its_server_until_shortly_after_its_end() {
        let mut world = World::new();
        let mut servers = HeldServers::default();
        let free = attachment(5, &world.network("mynet"), [10, 1, 0, 5]);
        let mut held = free.clone();
        held.endpoint.labels.insert(HELD_LABEL.to_owned(), String::new());
        let attempt = |last: u8, backend| Attempt {
            location: AttemptLocation::Port(80),
            way: Way::Inside,
            client: [10, 1, 0, 9].into(),
            server: ([10, 1, 0, last], 80).into(),
            backend,
            outcome: AttemptOutcome::Unanswered,
            is_repeated: true,
            is_crafted: false,
            at: Duration::ZERO,
        };
        for (second, server, is_explained) in
            [(0, &free, false), (1, &held, true), (30, &held, true), (31, &free, true), (36, &free, false)]
        {
            world.add_remote(2, server.clone());
            servers.follow(&Arc::new(world.view.clone()), Duration::from_secs(second));
            let attempts = [attempt(5, None), attempt(200, Some(free.endpoint.id)), attempt(6, None)];
            assert_eq!(
                attempts.map(|it| servers.explain(&it, &world.intent)),
                [is_explained, is_explained, false],
                "{second}"
            );
        }
    }
}
