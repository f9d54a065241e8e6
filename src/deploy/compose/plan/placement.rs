//! Decides how many containers of a service each host has. A container stays where it is, as long as it may.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_core::cluster::intent::confirmation_hint;

use super::Planner;
use super::home::narrow;
use crate::compose::project::{HostConstraint, ProjectNetwork, Scale};
use crate::compose::survey::Presence;
use crate::compose::{Absence, Access, ComposeError, ComposeService, Store, SurveyedHost};

/// Where the containers of a service run.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// How many each host has.
    pub(super) counts: BTreeMap<usize, usize>,
    pub(super) notes: Vec<String>,
    /// The hosts to which containers may go when they are replaced. There are none if anything ties them to their hosts.
    pub(super) open: Vec<usize>,
}

impl<'a> Planner<'a> {
    /// Places the services of a group.
    pub(super) fn place(
        self,
        group: &[&'a ComposeService],
    ) -> Result<Vec<(&'a str, Placement)>, ComposeError> {
        let first = group[0];
        if group.iter().all(|it| it.deploy.scale == Scale::Replicas(0)) {
            return Ok(group.iter().map(|it| (it.name.as_str(), Placement::default())).collect());
        }
        let allowed = self.allowed(group)?;
        let is_single = first.deploy.scale == Scale::Replicas(1);
        let placements = if !first.deploy.is_spread() && (group.len() > 1 || is_single || self.is_tied(first))
        {
            self.together(group, allowed)?
        } else {
            group
                .iter()
                .map(|it| Ok((it.name.as_str(), self.spread(it, allowed.clone())?)))
                .collect::<Result<_, _>>()?
        };
        group.iter().try_for_each(|service| self.check_reachable(service))?;
        Ok(placements)
    }

    /// The hosts on which the group may run, whether or not they take new containers.
    pub(super) fn allowed(self, group: &[&ComposeService]) -> Result<Vec<usize>, ComposeError> {
        let hosts = &self.cluster.hosts;
        let mut allowed: Vec<usize> = (0..hosts.len()).collect();
        for service in group {
            let mut require = |key, what: String, hint: String, is_met: &dyn Fn(&SurveyedHost) -> bool| {
                let others = if allowed.len() < hosts.len() { " that suits the rest" } else { "" };
                allowed.retain(|host| is_met(&hosts[*host]));
                let error = || service.error(key, format!("no host{others} {what}"), hint);
                if allowed.is_empty() { Err(error()) } else { Ok(()) }
            };
            let networks =
                self.networks_of(service).0.into_iter().filter_map(|name| self.network(name.as_str()));
            let of_service = self.cluster.services.iter().filter(|it| it.name == service.cluster_service);
            let of_cluster = networks
                .map(|it| &it.options.constraints)
                .chain(of_service.map(|it| &it.options.constraints));
            let of_cluster = of_cluster.flatten().cloned().map(HostConstraint::Node);
            for constraint in
                service.deploy.constraints.iter().chain(&service.deploy.pin).cloned().chain(of_cluster)
            {
                let unknown = hosts.iter().find(|host| host.node.is_unknown()).map(|host| host.name());
                let hint = match &constraint {
                    HostConstraint::Node(_) if unknown.is_some() => unknown.map(|name| {
                        format!("{name} is unknown, and meets no constraint; {}", confirmation_hint(name))
                    }),
                    HostConstraint::Node(it) => {
                        it.cure().map(|flag| format!("run `overlayctl node update NODE {flag}`"))
                    }
                    HostConstraint::Engine { .. } => None,
                };
                let hint = hint.unwrap_or_else(|| {
                    "change the constraint; `overlayctl node ls` shows the nodes".to_owned()
                });
                require("deploy.placement.constraints", format!("meets {constraint}"), hint, &|host| {
                    constraint.is_met_by(host)
                })?;
            }
            for store in self.external(service) {
                let what = format!("has {}", self.project.describe(&store));
                let hint = "it is external, so create it first";
                let key = if matches!(store, Store::Volume(_)) { "volumes" } else { "networks" };
                require(key, what, hint.to_owned(), &|host| {
                    host.survey().is_none() || self.has(host, &store)
                })?;
            }
            for address in service.ports.addresses() {
                let Some(owner) = hosts.iter().find(|host| host.node.addr == address) else { continue };
                let hint = format!(
                    "let it run on {}; or publish the port with the label overlay.publish, which works from any host",
                    owner.name()
                );
                require("ports", format!("has the address {address}"), hint, &|it| it.node.addr == address)?;
            }
        }
        let is_barred = |host: &usize| self.mark(&hosts[*host], group).is_some();
        if allowed.iter().all(is_barred)
            && let Some(mark) = self.mark(&hosts[allowed[0]], group)
        {
            let name = &group[0].name;
            let host = hosts[allowed[0]].name();
            return Err(ComposeError::of_service(name, "volumes", mark.cause(host), mark.hint(name, host)));
        }
        allowed.retain(|host| !is_barred(host));
        Ok(allowed)
    }

    /// The stores that Compose does not create.
    fn external(self, service: &ComposeService) -> Vec<Store> {
        let external_networks =
            || self.project.networks.values().filter(|it| matches!(it, ProjectNetwork::External(_)));
        let is_external = |store: &Store| match store {
            Store::Volume(name) => self.project.volume(name)["external"] == true,
            Store::Network(name) => external_networks().any(|it| it.name() == name),
            Store::Folder(_) | Store::HostPath(_) => false,
        };
        service.stores.keys().cloned().chain(self.ties(service)).filter(is_external).collect()
    }

    /// Those of the allowed hosts that take new containers. The ones that have what the services mount are better.
    fn candidates(
        self,
        group: &[&ComposeService],
        mut hosts: Vec<usize>,
    ) -> Result<Vec<usize>, ComposeError> {
        let all = &self.cluster.hosts;
        let first = hosts[0];
        hosts.retain(|host| all[*host].takes_containers());
        if hosts.is_empty() {
            return Err(self.unavailable(group[0], first));
        }
        let stores = group.iter().flat_map(|service| service.stores.keys());
        for store in stores.filter(|it| matches!(it, Store::HostPath(_) | Store::Folder(_))) {
            // An empty directory of the project says little: Docker makes one wherever the file has been tried.
            let is_better = |host: usize| match store {
                // All hosts are asked anyway before data begins.
                _ if all[host].survey().is_none() => !group.iter().any(|it| it.data.contains(store)),
                Store::Folder(_) => self.has_content(&all[host], store),
                _ => self.has(&all[host], store),
            };
            narrow(&mut hosts, is_better);
        }
        Ok(hosts)
    }

    /// Places all containers of the group on one host.
    fn together(
        self,
        group: &[&'a ComposeService],
        mut allowed: Vec<usize>,
    ) -> Result<Vec<(&'a str, Placement)>, ComposeError> {
        let hosts = &self.cluster.hosts;
        let home = self.home(group, &allowed)?;
        // An autoscaler destroys an ephemeral worker with its data. An anonymous volume may have only libraries.
        let is_permanent = |host: usize| hosts[host].node.ephemeral.is_none();
        if group.iter().any(|it| self.local_data(it).next().is_some()) {
            narrow(&mut allowed, is_permanent);
        } else if group.iter().any(|it| self.anonymous_volume(it).is_some()) {
            narrow(&mut allowed, |host| is_permanent(host) && hosts[host].takes_containers());
        }
        let containers = |host: usize| group.iter().flat_map(move |it| hosts[host].containers_of(&it.name));
        let present = allowed
            .iter()
            .copied()
            .filter(|host| hosts[*host].takes_containers() && containers(*host).next().is_some());
        let host = match home.or(present.min_by_key(|host| !containers(*host).any(|it| it.runs()))) {
            Some(host) => host,
            None => {
                let candidates = self.candidates(group, allowed)?.into_iter();
                candidates.min_by_key(|host| Reverse(self.affinity(group, *host))).unwrap_or_default()
            }
        };
        let place = |service: &&'a ComposeService| {
            let count = match service.deploy.scale {
                Scale::Replicas(count) => count,
                Scale::Global => 1,
            };
            let mut notes = Vec::new();
            if count > 1 {
                let tie = self
                    .ties(service)
                    .first()
                    .map_or("a container".to_owned(), |it| self.project.describe(it));
                if let Some(port) = service.ports.fixed_on_host() {
                    let cause = format!(
                        "its containers must share {tie} on one host, where only one can have port {port}"
                    );
                    return Err(service.error("ports", cause, "publish the port on all hosts"));
                }
                notes.push(format!("all its containers run on {}, because of {tie}", hosts[host].name()));
            }
            let counts = (count > 0).then_some((host, count)).into_iter().collect();
            Ok((service.name.as_str(), Placement { counts, notes, open: Vec::new() }))
        };
        group.iter().map(place).collect()
    }

    /// How well a host suits a group that has neither containers nor data. What ran on one host is most likely to work there: a
    /// proxy of that host may need its ports on 127.0.0.1. Each value counts only if those before it are equal.
    fn affinity(self, group: &[&'a ComposeService], index: usize) -> (bool, usize, usize, bool) {
        let host = &self.cluster.hosts[index];
        let has_run = |service: &&ComposeService| {
            host.footprint.services.contains(&service.name) || host.footprint.former.contains(&service.name)
        };
        let services = || self.project.services.values();
        let is_single = |it: &&'a ComposeService| it.deploy.scale == Scale::Replicas(1);
        let with_data = services().filter(|it| is_single(it) || !it.deploy.is_spread() && self.is_tied(it));
        let singles = services().filter(is_single).filter(|service| {
            host.containers_of(&service.name).next().is_some()
                && self.project.mark_on(host, service).is_none()
        });
        let mut stores = group.iter().flat_map(|service| &service.data);
        let has_traces = host.survey().is_some_and(|survey| !survey.former_folders.is_empty())
            || stores.any(|store| self.presence(host, store) == Presence::Empty);
        (
            group.iter().any(has_run),
            with_data.filter(|it| self.is_home_of(index, it)).count(),
            singles.count(),
            has_traces,
        )
    }

    /// Whether a service runs on its data on this host, or will.
    fn is_home_of(self, index: usize, service: &'a ComposeService) -> bool {
        self.holds(&self.cluster.hosts[index], service)
            && self.allowed(&[service]).and_then(|allowed| self.home(&[service], &allowed)) == Ok(Some(index))
    }

    /// Spreads the containers of a service over as many hosts as possible.
    fn spread(self, service: &'a ComposeService, allowed: Vec<usize>) -> Result<Placement, ComposeError> {
        let hosts = &self.cluster.hosts;
        let present = |host: usize| hosts[host].containers_of(&service.name).count();
        let has_data = !service.data.is_empty() || self.anonymous_volume(service).is_some();
        let mut placement = Placement::default();
        if self.is_tied(service) || self.anonymous_volume(service).is_some() {
            placement.notes.push("each of its hosts has data of its own".to_owned());
        }
        let Scale::Replicas(mut wanted) = service.deploy.scale else {
            let is_used = |host: &usize| hosts[*host].takes_containers() || present(*host) > 0;
            placement.counts = allowed.into_iter().filter(is_used).map(|host| (host, 1)).collect();
            return Ok(placement);
        };
        if !has_data && !self.is_tied(service) && self.identity(service, None).is_none() {
            placement.open = self.candidates(&[service], allowed.clone()).unwrap_or_default();
        }
        let is_awaited = |host: &SurveyedHost| {
            host.is_absent() && self.holds(host, service) && !self.options.start_empty.contains(&service.name)
        };
        for (_, host) in self.hosts().filter(|(_, host)| is_awaited(host)) {
            placement.notes.push(format!(
                "nothing starts in place of its container on {}, which has its data",
                host.name()
            ));
            wanted = wanted.saturating_sub(1);
        }
        let is_exclusive =
            service.ports.fixed_on_host().is_some() || service.setting("network_mode") == "host";
        let max = if is_exclusive { 1 } else { service.deploy.max_per_host.unwrap_or(usize::MAX) };
        let stays = |host: &usize| hosts[*host].takes_containers() || has_data;
        let mut counts: BTreeMap<usize, usize> =
            allowed.iter().copied().filter(stays).map(|it| (it, present(it).min(max))).collect();
        let zones = Vec::from_iter(hosts.iter().map(|host| service.deploy.zones(host)));
        let mut total: usize = counts.values().sum();
        while total > wanted {
            // A run that was interrupted has left containers of two revisions on one host.
            let revisions = |host: usize| {
                let containers = hosts[host].containers_of(&service.name);
                BTreeSet::from_iter(containers.map(|it| (it.revision(), it.image_fingerprint()))).len()
            };
            let idle = |host: usize| hosts[host].containers_of(&service.name).filter(|it| !it.runs()).count();
            let used = counts.iter().filter(|(_, count)| **count > 0).map(|(host, _)| *host);
            let fullest = used.max_by_key(|host| {
                (load(&zones, &counts, *host), counts[host], revisions(*host), idle(*host))
            });
            fullest.and_then(|host| counts.get_mut(&host)).into_iter().for_each(|count| *count -= 1);
            total -= 1;
        }
        let mut candidates = Vec::new();
        if total < wanted {
            candidates = self.candidates(&[service], allowed.clone())?;
            // A host that has data of the service need not have the paths that others have by chance.
            let has_own =
                |host: &usize| hosts[*host].takes_containers() && self.surely_holds(&hosts[*host], service);
            candidates =
                allowed.into_iter().filter(|host| candidates.contains(host) || has_own(host)).collect();
        }
        for placed in total..wanted {
            let count = |host: &usize| counts.get(host).copied().unwrap_or_default();
            let free = candidates.iter().filter(|host| count(host) < max);
            let Some(emptiest) = free.min_by_key(|host| {
                (load(&zones, &counts, **host), count(host), !self.holds(&hosts[**host], service))
            }) else {
                // The loss of a host must not keep the rest from being deployed.
                if wanted - placed <= self.lost_room(service) {
                    placement.notes.push(format!(
                        "only {placed} of its {wanted} containers fit on the hosts that are left"
                    ));
                    break;
                }
                let name = &service.name;
                let cause =
                    format!("{wanted} containers do not fit on {} hosts with {max} each", candidates.len());
                let key = if is_exclusive { "ports" } else { "deploy.placement.max_replicas_per_node" };
                let hint = format!("add hosts, or ask for fewer, as with `--scale {name}={placed}`");
                return Err(ComposeError::of_service(name, key, cause, hint));
            };
            *counts.entry(*emptiest).or_default() += 1;
        }
        even_out(&zones, &mut counts, &placement.open, max);
        counts.retain(|_, count| *count > 0);
        Ok(Placement { counts, ..placement })
    }

    /// Fails if an absent host has containers of the service that still get clients. They can be neither replaced nor left out.
    fn check_reachable(self, service: &ComposeService) -> Result<(), ComposeError> {
        let has_it = |host: &SurveyedHost| host.footprint.services.contains(&service.name);
        let mut hosts =
            self.hosts().filter(|(_, host)| matches!(host.access, Access::Absent { serves: true, .. }));
        hosts.find(|(_, host)| has_it(host)).map_or(Ok(()), |(host, _)| Err(self.unavailable(service, host)))
    }

    /// The error for a service that needs a host which takes no containers.
    pub(super) fn unavailable(self, service: &ComposeService, host: usize) -> ComposeError {
        let host = &self.cluster.hosts[host];
        let name = host.name();
        let (cause, hint) = match &host.access {
            Access::Absent { cause, why: Absence::Down, serves: false, .. } => (
                format!("cannot be used: {cause}"),
                format!("bring {name} back, or let the constraints of {} allow another host", service.name),
            ),
            Access::Absent { cause, hint, .. } => (format!("cannot be used: {cause}"), hint.clone()),
            _ => (
                format!("has the availability {}", host.node.availability),
                format!(
                    "run `overlayctl node update {name} --availability active`, or take what has data there away with `overlayctl compose move SERVICE NODE`"
                ),
            ),
        };
        service.error("", format!("it needs {name}, which {cause}"), hint)
    }
}

/// The number of containers in each of a host's zones. `zones` has those of each host, and each lies within the one before it.
fn load(zones: &[Vec<Option<&str>>], counts: &BTreeMap<usize, usize>, host: usize) -> Vec<usize> {
    let within = |depth: usize| {
        let is_near = |other: usize| zones[other][..=depth] == zones[host][..=depth];
        counts.iter().filter(|(other, _)| is_near(**other)).map(|it| it.1).sum()
    };
    (0..zones[host].len()).map(within).collect()
}

/// Moves containers from the fullest zones to `open` hosts of emptier ones, for as long as that makes the zones more even.
fn even_out(zones: &[Vec<Option<&str>>], counts: &mut BTreeMap<usize, usize>, open: &[usize], max: usize) {
    loop {
        let used = counts.iter().filter(|(_, count)| **count > 0);
        let Some((_, _, from)) = used.map(|(host, count)| (load(zones, counts, *host), *count, *host)).max()
        else {
            return;
        };
        let mut moved = counts.clone();
        moved.entry(from).and_modify(|count| *count -= 1);
        let count = |host: usize| moved.get(&host).copied().unwrap_or_default();
        let free = open.iter().filter(|host| count(**host) < max);
        match free.map(|host| (load(zones, &moved, *host), count(*host), *host)).min() {
            Some((there, _, to)) if there < load(zones, &moved, from) => *moved.entry(to).or_default() += 1,
            _ => return,
        }
        *counts = moved;
    }
}
