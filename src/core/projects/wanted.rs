//! How many containers the services of projects should run.

use std::collections::BTreeMap;

use overlay_api::model::{Name, NodeId};

use super::{Lifetime, PROJECT_LABEL, WantedService, busy};
use crate::cluster::intent::Intent;
use crate::services::stand_in::Awaited;

impl WantedService {
    /// Returns what should run among these members. A global service needs no container in place of that of a removed node,
    /// unless it has no other one.
    #[must_use]
    pub fn among(&self, is_member: impl Fn(&NodeId) -> bool) -> Self {
        let mut wanted = self.clone();
        if self.is_global && self.homes.keys().any(&is_member) {
            wanted.homes.retain(|node, _| is_member(node));
        }
        wanted
    }

    /// Whether a container that is gone may have been stopped, or have done its work. One that a deployment has seen
    /// listening is a server.
    pub fn may_have_finished(&self, intent: &Intent) -> bool {
        let front = self.front.as_ref().and_then(|name| intent.service_named(name));
        let listens = front.is_some_and(|it| matches!(it.awaited, Some(Awaited::Ports(_))));
        self.may_be_stopped || self.lifetime != Lifetime::Permanent && !listens
    }
}

/// How many backends each of the cluster's services that belongs to a project should have. It is 0 if that is unknown, and
/// while a command changes the project.
pub fn wanted_backends(intent: &Intent, now: u64) -> BTreeMap<Name, usize> {
    let of_projects = intent.services.values().filter(|it| it.labels.contains_key(PROJECT_LABEL));
    let mut wanted = BTreeMap::from_iter(of_projects.map(|it| (it.name.clone(), 0)));
    for (project, record) in intent.projects().records() {
        let is_busy = busy::is_busy(intent, &project, now);
        for service in record.services.values() {
            let service = service.among(|node| intent.nodes.contains_key(node));
            let count = if is_busy || service.may_have_finished(intent) { 0 } else { service.count() };
            if let Some(front) = &service.front {
                *wanted.entry(front.clone()).or_default() += count;
            }
        }
    }
    wanted
}
