//! Decides whether a failed `up` takes its whole release back. It does if a service is down, or its file asks for that. It never does
//! while a container may be at work, and starts a former image on data that another image has had only if that service asks for it.

use super::service::ServiceRollout;
use super::site::{HostRollout, old_containers};
use super::{FailureState, Rollout, Stage};
use crate::compose::survey::located;
use crate::compose::{ComposeContainer, ServicePlan};

impl Rollout<'_> {
    /// Whether the rollout has failed, and the last release must be deployed again.
    pub fn needs_rollback(&self) -> bool {
        let mut sites = self.services.iter().flat_map(|it| it.sites.values());
        let is_known =
            sites.all(|it| it.is_stranded() || it.failure_state.is_none_or(FailureState::is_settled));
        let mut failed = self.services.iter().filter(|it| it.stage == Stage::Failed);
        !self.plan.is_rollback
            && is_known
            && failed.any(|it| it.plan.service.deploy.rolls_back || self.is_down(it))
            && !self.has_upgraded_data()
    }

    /// Whether nothing is left for the clients of a failed service, or for those of the service whose place it was to take.
    fn is_down(&self, service: &ServiceRollout<'_>) -> bool {
        let has_made_way = |name: &str| {
            self.removed.contains(name) || self.succeeded().any(|it| it.plan.service.name == name)
        };
        let sites = || service.sites.values();
        let serves =
            |site: &HostRollout<'_>| site.runs_former() || site.runs_new() && site.failure_state.is_none();
        self.has_cut_off_sidecar(service)
            || !sites().any(serves)
                && (sites().any(HostRollout::has_lost_any) || service.plan.predecessors().any(has_made_way))
    }

    /// Whether an orphan is in the namespaces of one that a failed service has replaced.
    fn has_cut_off_sidecar(&self, service: &ServiceRollout<'_>) -> bool {
        service.sites.iter().any(|(host, site)| {
            let containers = self.cluster.hosts[*host].containers().iter();
            let mut orphans = containers.filter(|it| self.orphans.contains(it.service()));
            orphans.any(|orphan| orphan.joined().any(|id| site.gone.contains(id)))
        })
    }

    /// Whether a container with data is gone, and another image may have written to that data since.
    fn has_upgraded_data(&self) -> bool {
        let has_data = |container: &ComposeContainer| container.written_mounts().next().is_some();
        let is_upgraded = |plan: &ServicePlan<'_>, host: usize| {
            let image = self.expectation(plan).image_on(host);
            old_containers(&plan.hosts[&host]).any(|it| has_data(it) && it.image_fingerprint() != image)
        };
        let is_inherited = |host: usize, orphan: &ComposeContainer| {
            let mut heirs =
                self.plan.services.iter().filter(|it| it.takes_data_of.contains(orphan.service()));
            heirs.any(|heir| self.expectation(heir).image_on(host) != orphan.image_fingerprint())
        };
        let has_lost_data = |service: &ServiceRollout<'_>| {
            let mut hosts = service.hosts_where(HostRollout::has_lost_any).into_iter();
            !service.plan.service.deploy.rolls_back && hosts.any(|host| is_upgraded(service.plan, host))
        };
        let mut orphans = located(&self.cluster.hosts).filter(|(_, it)| self.removed.contains(it.service()));
        orphans.any(|(host, orphan)| is_inherited(host, orphan)) || self.services.iter().any(has_lost_data)
    }
}
