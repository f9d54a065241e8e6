//! Carries out the plan of a project: the networks and policies first, and then all services at once, each as soon as its
//! dependencies allow.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::{Publish, Service};
use overlay_api::routes;
use overlay_deploy::compose::{Footprint, HostPlan, ProjectPlan, ServicePlan};

use super::copies::Folder;
use super::deployment::{Deployment, Stage};
use super::rollout::Rollout;
use crate::commands::compose::clients::Clients;
use crate::commands::compose::hosts::record;
use crate::commands::compose::{policies, steps};
use crate::error::Error;

/// How long a port may stay open after its last container has gone.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

impl Deployment<'_> {
    /// `orphans` are the services whose containers go: in the end, unless another service needs their ports.
    pub(super) fn run(&self, plan: &ProjectPlan<'_>, orphans: &BTreeSet<String>) -> Result<(), Error> {
        self.lock.check()?;
        let asked = Vec::from_iter(
            (0..self.cluster.hosts.len()).filter(|host| self.cluster.hosts[*host].survey().is_some()),
        );
        let footprints = steps::try_map(&asked, |host| {
            let mut footprint = self.cluster.hosts[*host].footprint.clone();
            plan.record_start(*host, &mut footprint);
            footprint.folder =
                self.survey(*host)?.folder.to_str().filter(|_| !footprint.is_empty()).map(str::to_owned);
            self.record(*host, &self.cluster.hosts[*host].footprint, &footprint).map(|()| (*host, footprint))
        })?;
        for network in &plan.networks {
            self.clients.reporter.say("cluster", format!("creating the network {}", network.name));
            self.clients.manager.call(routes::CREATE_NETWORK.request(network))?;
        }
        let Clients { manager, reporter } = self.clients;
        policies::apply(manager, &plan.policies.before, reporter)?;
        steps::try_map(&asked, |host| self.prepare(*host, plan))?;
        let in_the_way =
            |orphan: &&String| plan.services.iter().any(|it| it.takes_ports_of.contains(orphan.as_str()));
        let early = BTreeSet::from_iter(orphans.iter().filter(in_the_way).cloned());
        steps::try_map(&asked, |host| self.remove_orphans(*host, &early))?;
        let results: Vec<_> = thread::scope(|scope| {
            let threads = Vec::from_iter(
                plan.services.iter().map(|service| scope.spawn(|| self.deploy(plan, service))),
            );
            threads
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        let mut errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
        let gone = if errors.is_empty() { orphans } else { &early };
        let finished = steps::try_map(&footprints, |(host, footprint)| {
            self.remove_orphans(*host, &(gone - &early))?;
            self.finish(*host, plan, footprint, gone)
        });
        errors.extend(finished.err().filter(|_| errors.is_empty()));
        if errors.is_empty() {
            self.lock.check()?;
            return policies::finish(manager, &self.project.name, &plan.policies, reporter);
        }
        if plan.policies.takes_away() {
            reporter.warn("the policies and rules that the file no longer has stay until a run succeeds");
        }
        Err(Error::Several(errors))
    }

    /// Gives a host the files and the networks of the containers that start there.
    fn prepare(&self, index: usize, plan: &ProjectPlan<'_>) -> Result<(), Error> {
        let starting =
            plan.services.iter().filter_map(|it| Some((it, it.hosts.get(&index).filter(|it| it.starts())?)));
        let starting: Vec<(&ServicePlan<'_>, &HostPlan<'_>)> = starting.collect();
        if starting.is_empty() {
            return Ok(());
        }
        let host = self.logins.host(index)?;
        let folder = Folder { host: &host, path: &self.survey(index)?.folder };
        for path in
            BTreeSet::from_iter(starting.iter().flat_map(|(it, _)| it.service.copies()).map(|(path, _)| path))
        {
            folder.copy(path, self.cluster.copies.get(path).map_or("", String::as_str))?;
        }
        starting.iter().flat_map(|(_, on_host)| &on_host.folders).try_for_each(|data| folder.begin(data))?;
        // Docker may still have a network of this name that was removed a moment ago.
        let script = r#"for try in $(seq 150); do
            if docker network inspect -f '{{.Options}}' "$1" 2>/dev/null | grep -q "$2"; then exit 0; fi; sleep 0.2; done
            echo 'its Docker has not got the network; `overlayctl doctor` looks for the cause' >&2; exit 1"#;
        for name in BTreeSet::from_iter(starting.iter().flat_map(|(service, _)| &service.networks)) {
            let id = self.clients.manager.call(routes::INSPECT_NETWORK.request(name.as_str()))?.network.id;
            host.script(&format!("use the network {name}"), script, &[name.as_str(), &id.to_string()])?;
        }
        Ok(())
    }

    fn deploy(&self, plan: &ProjectPlan<'_>, service: &ServicePlan<'_>) -> Result<(), Error> {
        let name = &service.service.name;
        if let Some(failed) = service.has_changes().then(|| self.await_dependencies(plan, service)).flatten()
        {
            self.clients.reporter.warn(format!("{name} stays as it is, because {failed} has failed"));
            self.reach(name, Stage::Failed);
            return Ok(());
        }
        let result = self.await_ports(service).and_then(|()| Rollout::new(self, service)?.run());
        self.reach(name, *result.as_ref().unwrap_or(&Stage::Failed));
        result.map(drop)
    }

    /// Waits also for the services whose ports it takes over. Returns the one whose failure stops the service, if there is one.
    fn await_dependencies<'s>(&self, plan: &ProjectPlan<'_>, service: &ServicePlan<'s>) -> Option<&'s str> {
        for (name, condition) in &service.service.dependencies {
            if plan.services.iter().all(|it| it.service.name != *name) {
                continue;
            }
            let must_only_start = !condition.is_healthy && !condition.is_completed;
            let stage = self.await_stage(name, |stage| must_only_start || stage != Stage::Started);
            // A container that it has joined is a new one even if that service was taken back.
            if stage == Stage::Failed && condition.is_required && !service.service.joins.contains(name) {
                return Some(name);
            }
        }
        let holders = service.takes_ports_of.iter().filter(|name| self.project.services.contains_key(**name));
        for name in holders {
            if self.await_stage(name, |stage| stage != Stage::Started) == Stage::Failed {
                return Some(*name);
            }
        }
        None
    }

    /// Waits until the managers have closed the ports that a service takes over. If they never do, its start says who has them.
    fn await_ports(&self, plan: &ServicePlan<'_>) -> Result<(), Error> {
        let Some(front) = plan.front.as_ref().filter(|_| !plan.takes_ports_of.is_empty()) else {
            return Ok(());
        };
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let is_in_the_way = |it: &Service| {
            it.name != front.name && Publish::first_shared(&front.publish, &it.publish).is_some()
        };
        while Instant::now() < deadline
            && self
                .clients
                .manager
                .call(routes::LIST_SERVICES.request())?
                .iter()
                .any(|row| is_in_the_way(&row.service))
        {
            thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    fn remove_orphans(&self, index: usize, orphans: &BTreeSet<String>) -> Result<(), Error> {
        let doomed =
            Vec::from_iter(orphans.iter().flat_map(|name| self.cluster.hosts[index].containers_of(name)));
        if doomed.is_empty() {
            return Ok(());
        }
        self.lock.check()?;
        self.clients.remove(&*self.logins.host(index)?, &doomed)
    }

    /// Removes the files that a host no longer needs, and corrects its record. The containers of the `orphans` are gone.
    fn finish(
        &self,
        index: usize,
        plan: &ProjectPlan<'_>,
        recorded: &Footprint,
        orphans: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut footprint = recorded.clone();
        let stages = self.stages();
        let has_changed =
            plan.services.iter().any(|it| it.hosts.get(&index).is_some_and(|it| !it.changes.is_empty()));
        if has_changed || !orphans.is_disjoint(&recorded.services) {
            self.lock.check()?;
            let host = self.logins.host(index)?;
            let containers = host.containers(&self.project.name, None)?;
            let mounted = containers
                .iter()
                .flat_map(|it| it.mounted_paths())
                .filter_map(|path| path.file_name()?.to_str());
            let used = mounted.chain(containers.iter().map(|container| container.revision())).collect();
            // Another user may have made them.
            if let Err(error) = (Folder { host: &host, path: &self.survey(index)?.folder }).tidy(&used) {
                self.clients.reporter.warn(error.to_string());
            }
        }
        orphans.iter().for_each(|service| footprint.remove_containers(service));
        for service in &plan.services {
            let name = &service.service.name;
            match stages.get(name) {
                Some(Stage::Completed) => _ = footprint.completed.insert(name.clone()),
                Some(Stage::Serves) => _ = footprint.completed.remove(name),
                _ => continue,
            }
            service.record_end(index, &mut footprint);
        }
        self.record(index, recorded, &footprint)
    }

    fn record(&self, host: usize, before: &Footprint, after: &Footprint) -> Result<(), Error> {
        match before.label() == after.label() {
            true => Ok(()),
            false => record(self.clients.manager, &self.project.name, &self.cluster.hosts[host], after),
        }
    }
}
