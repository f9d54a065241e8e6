//! Creates, replaces and removes the spares of one host.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::CONTAINER_LABEL;
use overlay_api::routes;
use overlay_core::projects::HostChange;
use overlay_deploy::compose::{
    ComposeContainer, InjectedFile, ProjectPlan, ServicePlan, SparePlan, as_spare, spare_name,
};

use super::containers::ServiceOnHost;
use super::deployment::Deployment;
use crate::commands::compose::hosts::Host;
use crate::error::{Error, failure};

/// How long an agent may take to find a spare, and to get addresses for it.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Deployment<'_> {
    pub(super) fn change_spare(
        &self,
        plan: &ProjectPlan<'_>,
        index: usize,
        service: &str,
        spare: &SparePlan,
    ) -> Result<(), Error> {
        if spare.is_reassigned {
            let change = HostChange::Spare(service.to_owned(), spare.assignment.clone());
            self.lock.announce(&self.cluster.hosts, vec![(index, change)])?;
        }
        if spare.old.is_empty() && spare.assignment.is_none() {
            return Ok(());
        }
        let host = self.logins.host(index)?;
        // A spare may have begun or ceased to stand in since the plan.
        let now = if spare.old.is_empty() {
            Vec::new()
        } else {
            host.containers(&self.project.name, Some(service))?
        };
        let old = Vec::from_iter(now.iter().filter(|it| spare.old.iter().any(|old| old.id == it.id)));
        self.clients.drain(&host, &old)?;
        self.clients.remove(&host, &old)?;
        let Some(plan) = plan.services.iter().find(|it| it.service.name == service && it.has_spare_on(index))
        else {
            return Ok(());
        };
        let container = spare.kept.clone().map_or_else(|| self.create_spare(&host, index, plan), Ok)?;
        await_addresses(&host, &container, plan)
    }

    fn create_spare(
        &self,
        host: &Host,
        index: usize,
        plan: &ServicePlan<'_>,
    ) -> Result<ComposeContainer, Error> {
        let service = &plan.service.name;
        let name = spare_name(&self.project.name, service, &self.cluster.hosts[index]);
        let doing = format!("create {name}");
        self.clients.reporter.say(&host.name, format!("creating the spare {name}"));
        self.provide(index, &[plan])?;
        let file = as_spare(&self.file(plan, index)?, service, &name, self.survey(index)?);
        let file = file.ok_or_else(|| host.error(&doing, "its settings are invalid"))?;
        ServiceOnHost::new(self, plan, index)?.compose(&file, &["--no-start", "--no-recreate"], 1)?;
        let created =
            host.containers(&self.project.name, Some(service))?.into_iter().find(ComposeContainer::is_spare);
        let created =
            created.ok_or_else(|| host.error(&doing, "the host has another container of the service"))?;
        for file in self.project.injected_files(plan.service, &self.project.variables) {
            inject(host, &created, &file)?;
        }
        // The name tells the agent and the next run that nothing is missing.
        host.run(&doing, &["docker", "rename", &created.id, &name]).map(|_| created)
    }
}

/// Does what Compose does at a container's first start. With an owner, it lets Docker give the file to the container's user.
fn inject(host: &Host, container: &ComposeContainer, file: &InjectedFile) -> Result<(), Error> {
    let target = format!("{}:/", container.id);
    let words =
        ["docker", "cp"].into_iter().chain(file.owner.map(|_| "--archive")).chain(["-", target.as_str()]);
    let fed = host.feed(&format!("write {} into a spare", file.path), &Vec::from_iter(words), &mut |input| {
        let mut header = tar::Header::new_gnu();
        let [user, group] = file.owner.unwrap_or_default();
        header.set_size(file.content.len() as u64);
        header.set_mode(file.mode);
        header.set_uid(user);
        header.set_gid(group);
        let mut archive = tar::Builder::new(input);
        archive.append_data(&mut header, file.path.trim_start_matches('/'), file.content.as_bytes())?;
        archive.finish()
    });
    fed.map(drop)
}

/// Waits until the spare could start without the managers.
fn await_addresses(host: &Host, spare: &ComposeContainer, plan: &ServicePlan<'_>) -> Result<(), Error> {
    let deadline = Instant::now() + RESERVE_TIMEOUT;
    loop {
        let rows = host.call(routes::LIST_LOCAL_ENDPOINTS.request())?;
        let own = rows.iter().filter(|row| row.endpoint.labels.get(CONTAINER_LABEL) == Some(&spare.id));
        let networks = BTreeSet::from_iter(own.map(|row| &row.network_name));
        let Some(lacking) = plan.networks.iter().find(|name| !networks.contains(name)) else { return Ok(()) };
        if Instant::now() > deadline {
            return Err(failure(
                format!("{}: the spare of {} has got no address in {lacking}", host.name, plan.service.name),
                format!("`journalctl -u overlayd` on {} shows why; then run this command again", host.name),
            ));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
