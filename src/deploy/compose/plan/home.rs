//! Finds the host that has the data of a group of services. Data never moves or doubles: in doubt, the user decides.

use std::collections::BTreeSet;

use super::Planner;
use crate::compose::project::Scale;
use crate::compose::{
    Absence, Access, ComposeError, ComposeService, CopyState, MoveMark, Store, SurveyedHost,
};

impl<'a> Planner<'a> {
    /// The host with the group's data, unless none is known to have any. It is one of the `allowed` hosts.
    pub(super) fn home(
        self,
        group: &[&'a ComposeService],
        allowed: &[usize],
    ) -> Result<Option<usize>, ComposeError> {
        let has_data = |service: &&&'a ComposeService| {
            !service.data.is_empty()
                || self.hosts().any(|(_, host)| {
                    self.holds(host, service) || self.project.mark_on(host, service).is_some()
                })
        };
        let Some(first) = group.iter().find(has_data) else {
            return Ok(None);
        };
        let name = &first.name;
        let refuse = |key, cause: String, hint: String| Err(first.error(key, cause, hint));
        let may_start_empty = group.iter().any(|it| self.options.start_empty.contains(&it.name));
        let or_start_empty = |error: ComposeError| {
            error.or_start_empty(group.iter().filter(has_data).map(|it| it.name.clone()).collect())
        };
        let hosts = &self.cluster.hosts;
        let has_containers =
            |host: usize| group.iter().any(|it| hosts[host].containers_of(&it.name).next().is_some());
        let is_sure = |host: usize| group.iter().any(|it| self.surely_holds(&hosts[host], it));
        let is_usable = |host: usize| allowed.contains(&host) && hosts[host].takes_containers();
        let mut holders = Vec::from_iter((0..hosts.len()).filter(|host| {
            self.mark(&hosts[*host], group).is_none()
                && group.iter().any(|it| self.holds(&hosts[*host], it))
                && (is_sure(*host) || is_usable(*host))
        }));
        for holder in holders.iter().map(|host| &hosts[*host]) {
            if let Access::Absent { cause, hint, serves, why } = &holder.access
                && !may_start_empty
                && !holders.iter().any(|host| has_containers(*host))
            {
                let host = holder.name();
                let cause = format!("its data is on {host}, which does not answer: {cause}");
                // The cluster still hears from such a host, so its data is not lost.
                if *why != Absence::Down || *serves {
                    return refuse("volumes", cause, hint.clone());
                }
                let hint = format!(
                    "bring {host} back; until then, `overlayctl compose up --no-deps NAME` deploys other services. If you know \
                     that {host} is lost for good, run `overlayctl node rm --force {host}`"
                );
                // Its removal also ends the wait for the replicas that have data of their own there.
                let lost = self
                    .selected()
                    .filter(|it| it.deploy.scale != Scale::Global && self.surely_holds(holder, it));
                let lost = lost.chain(group.iter().filter(has_data).copied()).map(|it| it.name.clone());
                return refuse("volumes", cause, hint).map_err(|error| error.or_start_empty(lost.collect()));
            }
        }
        holders.retain(|host| !hosts[*host].is_absent());
        if !holders.iter().any(|host| is_sure(*host))
            && !may_start_empty
            && let Some(error) = self.only_marked_copy(group, first)
        {
            return Err(error);
        }
        let stores: BTreeSet<&Store> = group.iter().flat_map(|service| self.local_data(service)).collect();
        let mut homes: Vec<usize> = holders.iter().copied().filter(|host| allowed.contains(host)).collect();
        narrow(&mut homes, has_containers);
        narrow(&mut homes, |host| group.iter().any(|it| hosts[host].footprint.data.contains_key(&it.name)));
        narrow(&mut homes, |host| stores.iter().all(|store| self.moved_away(&hosts[host], store).is_none()));
        narrow(&mut homes, |host| stores.iter().any(|store| self.has_content(&hosts[host], store)));
        narrow(&mut homes, is_sure);
        let home = match homes[..] {
            [home] => home,
            [] if holders.is_empty() || may_start_empty => return Ok(None),
            [] => {
                let cause = format!("its data is on {}, where it may not run", self.names(holders));
                let hint = format!(
                    "allow that host; or `overlayctl compose move {name} NODE` moves it with its data"
                );
                return refuse("deploy.placement.constraints", cause, hint).map_err(or_start_empty);
            }
            // The flag must not choose among data that the project has surely written.
            [one, ..] if may_start_empty && !is_sure(one) => one,
            [_, ..] => {
                let choices = homes.iter().map(|host| format!("node.hostname=={}", hosts[*host].name()));
                let hint = format!(
                    "compare the copies, and choose one in deploy.placement.constraints: {}. The others stay unused",
                    Vec::from_iter(choices).join(" or ")
                );
                return refuse("volumes", format!("{} each have data of it", self.names(homes)), hint);
            }
        };
        let is_lacking =
            |store: &&Store| !self.has(&hosts[home], store) && !self.has_content(&hosts[home], store);
        let lacks_all =
            stores.iter().all(is_lacking) && group.iter().all(|it| self.anonymous_volume(it).is_none());
        for store in stores.into_iter().filter(is_lacking).filter(|_| !may_start_empty) {
            let mut others = holders.iter().map(|host| &hosts[*host]);
            if let Some(other) = others.find(|it| self.has_content(it, store) && !self.is_seed(it, store)) {
                let store = self.project.describe(store);
                let home = hosts[home].name();
                let other = other.name();
                if lacks_all {
                    let hint = format!(
                        "give {name} the constraint node.hostname=={other}; for a rollback, first run \
                         `overlayctl compose move {name} {other}` with the current file"
                    );
                    return refuse(
                        "volumes",
                        format!("{store} is on {other}, but {name} has run on {home}"),
                        hint,
                    )
                    .map_err(or_start_empty);
                }
                let cause = format!("{store} is on {other}, and the rest of its data on {home}");
                let hint = format!(
                    "before the services share it, `overlayctl compose move SERVICE {home}` moves the one that has \
                     {store}"
                );
                return refuse("volumes", cause, hint).map_err(or_start_empty);
            }
        }
        Ok(Some(home))
    }

    /// The mark that keeps a group off a host, because the copy of its data there is old or incomplete.
    pub(super) fn mark(self, host: &'a SurveyedHost, group: &[&ComposeService]) -> Option<&'a MoveMark> {
        group.iter().find_map(|service| self.project.mark_on(host, service))
    }

    /// The error for a group that could only start on a marked copy, if there is such a copy.
    pub(super) fn only_marked_copy(
        self,
        group: &[&ComposeService],
        service: &ComposeService,
    ) -> Option<ComposeError> {
        let marks = self.hosts().filter_map(|(_, host)| Some((host.name(), self.mark(host, group)?)));
        let (host, mark) = marks.min_by_key(|(_, mark)| mark.state != CopyState::Old)?;
        let name = &service.name;
        let has_lost = |it: &SurveyedHost| self.local_data(service).any(|store| self.has_lost(it, store));
        if self.hosts().any(|(_, it)| it.name() == mark.peer && has_lost(it)) && mark.state == CopyState::Old
        {
            let peer = &mark.peer;
            let cause = format!("{}, and {peer} no longer has it", mark.cause(host));
            let hint = format!(
                "restore it on {peer}; or `overlayctl compose move {name} {host} --use-old-copy` gives up what was written \
                 since the move"
            );
            return Some(service.error("volumes", cause, hint));
        }
        Some(service.error("volumes", mark.cause(host), mark.hint(name, host)))
    }

    /// Whether a host has data of the service, or files at a path that the service writes to.
    pub(super) fn holds(self, host: &SurveyedHost, service: &'a ComposeService) -> bool {
        self.surely_holds(host, service)
            || self.project.mark_on(host, service).is_none()
                && self.local_data(service).any(|store| self.has_content(host, store))
    }

    /// Whether a host has data of the service, and not only a path that it may have by chance. For a host that does not answer, the
    /// cluster remembers.
    pub(super) fn surely_holds(self, host: &SurveyedHost, service: &'a ComposeService) -> bool {
        if self.project.mark_on(host, service).is_some() {
            return false;
        }
        let has_data = !service.data.is_empty() || self.anonymous_volume(service).is_some();
        if host.is_absent() {
            let has_containers = has_data && host.footprint.services.contains(&service.name);
            return has_containers
                || host.footprint.data.contains_key(&service.name)
                || service.data.iter().any(|store| self.is_recorded(host, store));
        }
        let is_there = |store: &Store| match store {
            Store::HostPath(_) => self.has(host, store) && self.is_recorded(host, store),
            Store::Folder(origin) => self.has(host, store) || self.mounted(host, origin).is_some(),
            Store::Volume(_) | Store::Network(_) => self.has(host, store),
        };
        self.local_data(service).any(is_there)
            || self.anonymous_volume(service).is_some() && host.footprint.has_anonymous(&service.name)
            || host.containers_of(&service.name).any(|container| {
                container.anonymous_volume().is_some() && has_data
                    || self.is_tied(service) && container.writes_to_mount()
            })
    }
}

/// Keeps the hosts that are `better`, if there are any.
pub(super) fn narrow(hosts: &mut Vec<usize>, better: impl Fn(usize) -> bool) {
    if hosts.iter().any(|host| better(*host)) {
        hosts.retain(|host| better(*host));
    }
}
