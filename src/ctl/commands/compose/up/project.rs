//! Carries out the operations for the cluster, for a host, and for a service as a whole.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::CONTAINER_LABEL;
use overlay_api::routes;
use overlay_core::projects::HostChange;
use overlay_core::services::outdated::compose_service;
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{
    self, Answer, ClusterAction, ComposeContainer, HostAction, ProjectPlan, ServiceAction, ServicePlan,
};

use super::copies::Folder;
use super::deployment::Deployment;
use super::hooks;
use crate::commands::compose::clients::Clients;
use crate::commands::compose::policies;
use crate::error::Error;

/// How long a port may stay open after its last container has gone.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

impl Deployment<'_> {
    pub(crate) fn in_cluster(&self, plan: &ProjectPlan<'_>, action: ClusterAction) -> Result<(), Error> {
        let Clients { manager, reporter, .. } = self.clients;
        match action {
            ClusterAction::CreateNetworks => plan.networks.iter().try_for_each(|network| {
                reporter.say("cluster", format!("creating the network {}", network.name));
                manager.call(routes::CREATE_NETWORK.request(network)).map(drop)
            }),
            ClusterAction::BeginPolicies => policies::apply(manager, &plan.policies.before, &[], reporter),
            ClusterAction::FinishPolicies => {
                policies::finish(manager, &self.project.name, &plan.policies, reporter)
            }
        }
    }

    pub(super) fn on_host(
        &self,
        plan: &ProjectPlan<'_>,
        index: usize,
        action: &HostAction,
    ) -> Result<(), Error> {
        match action {
            HostAction::Record(footprint) => {
                let host = &self.cluster.hosts[index];
                self.lock.record_footprint(self.logins, host, footprint, self.clients.reporter)
            }
            HostAction::Prepare => self.prepare(index, plan),
            HostAction::RemoveOrphans(orphans) => {
                self.clients.remove(&*self.logins.host(index)?, &Vec::from_iter(orphans))
            }
            HostAction::Spares(spares) => {
                spares.iter().try_for_each(|(service, spare)| self.change_spare(plan, index, service, spare))
            }
            HostAction::Tidy => {
                // Another user may have made the files, and the next run tries again.
                if let Err(error) = self.tidy(index) {
                    self.clients.reporter.warn(error.to_string());
                }
                Ok(())
            }
        }
    }

    pub(super) fn for_service(
        &self,
        plan: &ServicePlan<'_>,
        action: &ServiceAction,
    ) -> Result<Answer, Error> {
        let reporter = self.clients.reporter;
        match action {
            ServiceAction::AskPorts(models) => {
                let hosts =
                    models.iter().map(|(host, _)| self.logins.host(*host)).collect::<Result<Vec<_>, _>>()?;
                let models = hosts.iter().zip(models).map(|(host, (_, container))| (&**host, container));
                return Clients::listened(models).map(Answer::Ports);
            }
            ServiceAction::Skip(failed) => {
                reporter.warn(format!("{} stays as it is, because {failed} has failed", plan.service.name));
            }
            ServiceAction::AwaitFreePorts => self.await_free_ports(plan)?,
            ServiceAction::OpenClusterService(awaited) => {
                if plan.has_changes() {
                    hooks::await_others(self, plan)?;
                }
                self.mark(compose::marks_before(&self.project.name, self.cluster, plan))?;
                self.ensure_cluster_service(plan, awaited.as_ref())?;
            }
            ServiceAction::Delay => {
                let mut waiting = reporter.waiting(&plan.service.name);
                waiting.tell(format!("the delay of {} s between its containers", plan.delay.as_secs()));
                thread::sleep(plan.delay);
            }
            ServiceAction::SettleClusterService(host) => self.settle_cluster_service(plan, *host)?,
            ServiceAction::Outdate => {
                self.mark(compose::marks_after(&self.project.name, self.cluster, plan))?;
            }
        }
        Ok(Answer::Done)
    }

    pub(super) fn mark(&self, changes: Vec<(usize, HostChange)>) -> Result<(), Error> {
        self.lock.announce(&self.cluster.hosts, changes)
    }

    /// Gives the services the restrictions of the containers that are left. While two releases run, those of both hold.
    pub(super) fn settle_restrictions(&self, plan: &ProjectPlan<'_>) -> Result<(), Error> {
        let manager = self.clients.manager;
        let mut services = manager.services()?;
        services.retain(|service| {
            plan.services.iter().any(|it| it.service.cluster_service == service.name)
                && compose::restriction_update(service, &[]).is_some()
        });
        if services.is_empty() {
            return Ok(());
        }
        // The manager may not have heard yet that a container is gone.
        let mut left = BTreeSet::new();
        for (index, _) in self.cluster.hosts.iter().enumerate().filter(|(_, host)| host.survey().is_some()) {
            let containers = self.logins.host(index)?.containers(&self.project.name, None)?;
            left.extend(containers.into_iter().map(|it| it.id));
        }
        let rows = manager.call(routes::LIST_ENDPOINTS.request())?;
        let endpoints = rows.iter().filter(|row| !row.is_missing()).map(|row| &row.endpoint).filter(|it| {
            compose_service(it).is_none_or(|(project, _)| project != self.project.name)
                || it.labels.get(CONTAINER_LABEL).is_some_and(|id| left.contains(id))
        });
        for service in services {
            let backends = Vec::from_iter(endpoints.clone().filter(|it| service.is_backend(it)));
            let update = compose::restriction_update(&service, &backends);
            if let Some(update) = update.filter(|_| !backends.is_empty()) {
                manager.call(routes::UPDATE_SERVICE.request(&service.id.to_string(), &update))?;
            }
        }
        Ok(())
    }

    fn tidy(&self, index: usize) -> Result<(), Error> {
        let host = self.logins.host(index)?;
        let containers =
            [host.containers(&self.project.name, None)?, host.one_offs(&self.project.name)?].concat();
        let mounted =
            containers.iter().flat_map(|it| it.mounted_paths()).filter_map(|path| path.file_name()?.to_str());
        let used = mounted.chain(containers.iter().map(ComposeContainer::revision)).collect();
        Folder { host: &host, path: &self.survey(index)?.folder }.tidy(&used)
    }

    /// Waits until no other service has the plan's ports. After a timeout, the start of the service says who has them.
    fn await_free_ports(&self, plan: &ServicePlan<'_>) -> Result<(), Error> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let is_taken = |services: Vec<_>| services.iter().any(|other| plan.wants_port_of(other));
        while Instant::now() < deadline && is_taken(self.clients.manager.services()?) {
            thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    fn settle_cluster_service(&self, plan: &ServicePlan<'_>, index: usize) -> Result<(), Error> {
        let host = self.logins.host(index)?;
        let containers = host.containers(&self.project.name, Some(&plan.service.name))?;
        let listened = Clients::listened(containers.iter().map(|container| (&*host, container)))?;
        let exposed = containers.iter().flat_map(ComposeContainer::exposed).collect();
        let awaited = Awaited::after(&listened, &[].into(), &exposed);
        self.ensure_cluster_service(plan, Some(&awaited))
    }
}
