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
    /// What a failed login means, by what the cluster knows of the node.
    pub fn after_failed_login(row: &NodeRow) -> Self {
        // The data path falls silent before gossip gives a node up.
        let is_up = match row.status {
            NodeStatus::Ready => row.answers != Some(false),
            NodeStatus::Restarting => row.answers == Some(true),
            NodeStatus::Down => false,
        };
        if is_up && !row.shuts_down { Self::Inaccessible } else { Self::Down }
    }
}

impl SurveyedHost {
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

    /// The refusal of a change, if the host is inaccessible, and has a part of the project or could get one of `deployed`.
    pub fn access_refusal(&self, deployed: Option<&Project>) -> Option<Hinted> {
        let Access::Absent { cause, hint, why: Absence::Inaccessible, .. } = &self.access else {
            return None;
        };
        let name = self.name();
        let cause = format!("{name} is up, but this user has no access: {cause}");
        if !self.footprint.is_empty() {
            return Some(Hinted::new(cause, hint));
        }
        let fits = |service: &ComposeService| {
            service.deploy.constraints.iter().chain(&service.deploy.pin).all(|it| it.is_met_by(self))
        };
        let hint =
            format!("{hint}. To deploy without it, give the services the constraint node.hostname!={name}");
        let is_candidate =
            self.node.availability == Availability::Active && deployed?.services.values().any(fits);
        is_candidate.then(|| Hinted::new(cause, hint))
    }
}
