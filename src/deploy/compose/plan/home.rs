//! Finds the host that has the data of a group of services. Data never moves or doubles: in doubt, the user decides.

use std::collections::BTreeSet;

use super::Planner;
use crate::compose::project::data_path;
use crate::compose::{Access, ComposeError, ComposeService, Store, SurveyedHost};

impl<'a> Planner<'a> {
    /// The host with the group's data, unless there is no data yet. It is one of the `allowed` hosts.
    pub(super) fn home(
        self,
        group: &[&'a ComposeService],
        allowed: &[usize],
        notes: &mut Vec<String>,
    ) -> Result<Option<usize>, ComposeError> {
        let has_data = |it: &&&'a ComposeService| {
            !it.data.is_empty() || self.hosts().any(|(_, host)| self.holds(host, it))
        };
        let Some(first) = group.iter().find(has_data) else {
            return Ok(None);
        };
        let refuse =
            |key, cause: String, hint: String| Err(ComposeError::of_service(&first.name, key, cause, hint));
        let hosts = &self.cluster.hosts;
        let containers = |host: usize| group.iter().flat_map(move |it| hosts[host].containers_of(&it.name));
        let holders: Vec<usize> = self
            .hosts()
            .filter(|(_, host)| group.iter().any(|it| self.holds(host, it)))
            .map(|it| it.0)
            .collect();
        for host in holders.iter().map(|host| &hosts[*host]) {
            if let Access::Absent { cause, .. } = &host.access
                && !holders.iter().any(|host| containers(*host).next().is_some())
            {
                let name = host.name();
                let hint = format!(
                    "bring {name} back. If it is lost with its data, `overlayctl node rm {name}` lets {} start anew",
                    first.name
                );
                return refuse(
                    "volumes",
                    format!("its data is on {name}, which does not answer: {cause}"),
                    hint,
                );
            }
        }
        let holders: Vec<usize> = holders.into_iter().filter(|host| !hosts[*host].is_absent()).collect();
        if holders.is_empty() {
            return Ok(None);
        }
        let mut homes: Vec<usize> = holders.iter().copied().filter(|host| allowed.contains(host)).collect();
        narrow(&mut homes, |host| containers(host).next().is_some());
        narrow(&mut homes, |host| group.iter().any(|it| hosts[host].footprint.data.contains_key(&it.name)));
        let home = match homes[..] {
            [home] => home,
            [] => {
                let cause = format!("its data is on {}, where it may not run", self.names(holders));
                let hint = "allow that host, or stop the service and copy its volumes to the new host first"
                    .to_owned();
                return refuse("deploy.placement.constraints", cause, hint);
            }
            [one, ..] => {
                let hint = format!(
                    "choose the right one in deploy.placement.constraints, as in node.hostname=={}",
                    hosts[one].name()
                );
                return refuse("volumes", format!("{} each have data of it", self.names(homes)), hint);
            }
        };
        let stores: BTreeSet<&Store> = group.iter().flat_map(|service| &service.data).collect();
        for store in
            stores.into_iter().filter(|store| !self.has(&hosts[home], store) && !self.is_remote(store))
        {
            if let Some(other) = holders.iter().find(|host| self.has(&hosts[**host], store)) {
                let (store, home, other) =
                    (self.project.describe(store), hosts[home].name(), hosts[*other].name());
                let cause = format!("{store} is on {other}, and the rest of its data on {home}");
                return refuse(
                    "volumes",
                    cause,
                    format!("stop the service, and copy {store} to {home} first"),
                );
            }
        }
        if holders.len() > 1 {
            let others = self.names(holders.into_iter().filter(|host| *host != home));
            notes.push(format!(
                "it uses its data on {}; what is on {others} stays there unused",
                hosts[home].name()
            ));
        }
        Ok(Some(home))
    }

    /// Whether a host has data of the service. For one that does not answer, the cluster remembers.
    pub(super) fn holds(self, host: &SurveyedHost, service: &'a ComposeService) -> bool {
        let recorded = |store: &Store| {
            let name = self.project.describe(store);
            host.footprint.data.values().any(|stores| stores.contains(&name))
        };
        let has_data = !service.data.is_empty() || self.anonymous_volume(service).is_some();
        if host.is_absent() {
            let has_containers = has_data && host.footprint.services.contains(&service.name);
            return has_containers
                || host.footprint.data.contains_key(&service.name)
                || service.data.iter().any(recorded);
        }
        let mut local = service.data.iter().filter(|store| !self.is_remote(store));
        // Many hosts have a path by chance.
        local.any(|store| self.has(host, store) && (!matches!(store, Store::HostPath(_)) || recorded(store)))
            || host.containers_of(&service.name).any(|container| {
                container.anonymous_volume().is_some() && has_data
                    || self.is_tied(service) && container.writes_to_mount()
            })
    }

    /// Whether a store exists on a host.
    pub(super) fn has(self, host: &SurveyedHost, store: &Store) -> bool {
        host.survey().is_some_and(|survey| match store {
            Store::Volume(name) => survey.volumes.contains(name),
            Store::Network(name) => survey.networks.contains(name),
            Store::Folder(path) => {
                survey.paths.contains(&data_path(&survey.folder, &self.project.folder, path))
            }
            Store::HostPath(path) => survey.paths.contains(path),
        })
    }
}

/// Keeps the hosts that are `better`, if there are any.
pub(super) fn narrow(hosts: &mut Vec<usize>, better: impl Fn(usize) -> bool) {
    if hosts.iter().any(|host| better(*host)) {
        hosts.retain(|host| better(*host));
    }
}
