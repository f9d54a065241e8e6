//! Tells a host that is down from one that this user cannot get into. Only the first may be left out of a change.

use std::collections::BTreeSet;

use overlay_api::model::Availability;
use overlay_api::text::{Hinted, list};
use overlay_api::{EndpointRow, NodeRow, NodeStatus};
use overlay_core::services::outdated::compose_service;
use overlay_core::spares::is_stopping;

use super::{Access, ComposeService, Project, SurveyedHost};

/// Why a host has not told what it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// The cluster does not know the host to be up, or its agent cannot be used.
    Down,
    /// The login works, but Docker is stopped, hangs or is missing.
    Docker,
    /// The host is up, but this user cannot log in, or cannot use its Docker, its agent or its files.
    Inaccessible,
}

impl Absence {
    /// What a failed login means, by what the cluster knows of the node, and by whether its sshd has answered.
    pub fn after_failed_login(row: &NodeRow, has_sshd: bool) -> Self {
        // The data path falls silent before gossip gives a node up.
        let is_up = match row.status {
            NodeStatus::Ready => has_sshd || row.answers != Some(false),
            NodeStatus::Restarting => row.answers == Some(true),
            NodeStatus::Down => false,
        };
        if is_up && !row.shuts_down { Self::Inaccessible } else { Self::Down }
    }
}

impl SurveyedHost {
    /// Whether the host is a worker that is down, and has none of the project's data. Its removal would cost the project nothing.
    pub fn is_prunable(&self) -> bool {
        let is_dead = matches!(self.access, Access::Absent { why: Absence::Down, serves: false, .. });
        is_dead && !self.node.manager && self.footprint.data.is_empty()
    }

    /// The access to a host whose agent says that Docker is down, and has these endpoints. Containers can outlive Docker, and
    /// the agent does not see those without a network of the cluster. A plan leaves the host out only if all are gone.
    pub fn without_docker(&self, project: &str, cause: String, endpoints: &[EndpointRow]) -> Access {
        let mut unseen = &self.footprint.services - &self.footprint.completed;
        let mut running = BTreeSet::new();
        for row in endpoints {
            let Some((_, service)) = compose_service(&row.endpoint).filter(|(of, _)| *of == project) else {
                continue;
            };
            unseen.remove(service);
            if !row.is_reserved() && !is_stopping(&row.endpoint) {
                running.insert(service.to_owned());
            }
        }
        let name = self.name();
        let hint = format!(
            "run `systemctl restart docker` on {name}; `journalctl -u docker` there shows why it has stopped"
        );
        let left = Vec::from_iter(running.union(&unseen));
        if left.is_empty() {
            return Access::Absent { cause, hint, serves: false, why: Absence::Docker };
        }
        Access::Absent {
            cause: format!("{cause}, and {} may still run there", list(&left, 5)),
            hint: format!("{hint}. To go on without {name}, switch it off"),
            serves: true,
            why: Absence::Docker,
        }
    }

    /// The refusal of a change of these services, or of all, if the host is inaccessible, and has one of them or could get one
    /// from `deployed`.
    pub fn access_refusal(&self, deployed: Option<&Project>, services: &[String]) -> Option<Hinted> {
        let Access::Absent { cause, hint, why: Absence::Inaccessible, .. } = &self.access else {
            return None;
        };
        let name = self.name();
        let cause = format!("{name} is up, but this login cannot use it: {cause}");
        let is_meant = |service: &String| services.is_empty() || services.contains(service);
        let is_whole = services.is_empty() || deployed.is_some_and(|it| it.services.keys().all(is_meant));
        let footprint = &self.footprint;
        let mut own = footprint.services.iter().chain(&footprint.spares).chain(footprint.data.keys());
        if is_whole && !footprint.is_empty() || own.any(is_meant) {
            return Some(Hinted::new(cause, hint));
        }
        let fits = |service: &ComposeService| service.deploy.allows(self);
        let mut meant = deployed?.services.values().filter(|it| is_meant(&it.name));
        // A constraint does not rule out that the host has data.
        let hint = match meant.clone().all(|it| it.data.is_empty()) {
            true => format!(
                "{hint}. To deploy without it, give the services the constraint node.hostname!={name}"
            ),
            false => hint.clone(),
        };
        (self.node.availability == Availability::Active && meant.any(fits)).then(|| Hinted::new(cause, hint))
    }
}
