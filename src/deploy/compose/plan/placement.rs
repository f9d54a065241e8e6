//! Decides how many containers of a service each host has. A container stays where it is, as long as it may.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Planner;
use super::home::narrow;
use crate::compose::project::{HostConstraint, ProjectNetwork, Scale};
use crate::compose::{Access, ComposeError, ComposeService, Store, SurveyedHost};

/// Where the containers of a service run.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// How many each host has.
    pub(super) counts: BTreeMap<usize, usize>,
    /// Whether it has data that no host is known to have.
    pub(super) may_be_anywhere: bool,
    pub(super) notes: Vec<String>,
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
    fn allowed(self, group: &[&ComposeService]) -> Result<Vec<usize>, ComposeError> {
        let hosts = &self.cluster.hosts;
        let mut allowed: Vec<usize> = (0..hosts.len()).collect();
        for service in group {
            let mut require = |key, what: String, hint: String, is_met: &dyn Fn(&SurveyedHost) -> bool| {
                let others = if allowed.len() < hosts.len() { " that suits the rest" } else { "" };
                allowed.retain(|host| is_met(&hosts[*host]));
                let error =
                    || ComposeError::of_service(&service.name, key, format!("no host{others} {what}"), hint);
                if allowed.is_empty() { Err(error()) } else { Ok(()) }
            };
            let networks =
                self.networks_of(service).0.into_iter().filter_map(|name| self.network(name.as_str()));
            let of_service = self.cluster.services.iter().filter(|it| it.name == service.cluster_service);
            let of_cluster = networks
                .map(|it| &it.options.constraints)
                .chain(of_service.map(|it| &it.options.constraints));
            let of_cluster = of_cluster.flatten().cloned().map(HostConstraint::Node);
            for constraint in service.deploy.constraints.iter().cloned().chain(of_cluster) {
                let hint = match &constraint {
                    HostConstraint::Node(it) => {
                        it.cure().map(|flag| format!("run `overlayctl node update NODE {flag}`"))
                    }
                    HostConstraint::Engine { .. } => None,
                };
                let hint = hint.unwrap_or_else(|| "`overlayctl node ls` shows the nodes".to_owned());
                require("deploy.placement.constraints", format!("meets {constraint}"), hint, &|it| {
                    constraint.is_met_by(it)
                })?;
            }
            for store in self.external(service) {
                let (what, hint) =
                    (format!("has {}", self.project.describe(&store)), "it is external, so create it first");
                let key = if matches!(store, Store::Volume(_)) { "volumes" } else { "networks" };
                require(key, what, hint.to_owned(), &|host| {
                    host.survey().is_none() || self.has(host, &store)
                })?;
            }
            for address in service.ports.addresses() {
                narrow(&mut allowed, |host| hosts[host].node.addr == address);
            }
        }
        Ok(allowed)
    }

    /// The stores that Compose does not create.
    fn external(self, service: &ComposeService) -> Vec<Store> {
        let is_external = |store: &Store| match store {
            Store::Volume(name) => self.project.volume(name)["external"] == true,
            Store::Network(name) => self
                .project
                .networks
                .values()
                .any(|it| matches!(it, ProjectNetwork::External(other) if other == name)),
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
        let (all, first) = (&self.cluster.hosts, hosts[0]);
        hosts.retain(|host| all[*host].takes_containers());
        if hosts.is_empty() {
            return Err(self.unavailable(group[0], first));
        }
        for store in group.iter().flat_map(|service| service.stores.keys()) {
            if let Store::HostPath(path) | Store::Folder(path) = store {
                narrow(&mut hosts, |host| {
                    all[host].survey().is_none_or(|survey| survey.paths.contains(path))
                });
            }
        }
        Ok(hosts)
    }

    /// All containers of the group on one host.
    fn together(
        self,
        group: &[&'a ComposeService],
        allowed: Vec<usize>,
    ) -> Result<Vec<(&'a str, Placement)>, ComposeError> {
        let (hosts, mut notes) = (&self.cluster.hosts, Vec::new());
        let home = self.home(group, &allowed, &mut notes)?;
        let containers = |host: usize| group.iter().flat_map(move |it| hosts[host].containers_of(&it.name));
        let present = allowed
            .iter()
            .copied()
            .filter(|host| hosts[*host].takes_containers() && containers(*host).next().is_some());
        let host = match home.or(present.min_by_key(|host| !containers(*host).any(|it| it.runs()))) {
            Some(host) => host,
            // What a file does on one host is most likely to work.
            None => {
                let candidates = self.candidates(group, allowed)?.into_iter();
                candidates.min_by_key(|host| Reverse(self.singles_on(*host))).unwrap_or_default()
            }
        };
        let may_be_anywhere = home.is_none() && group.iter().any(|service| !service.data.is_empty());
        let place = |service: &&'a ComposeService| {
            let count = match service.deploy.scale {
                Scale::Replicas(count) => count,
                Scale::Global => 1,
            };
            let mut notes =
                if service.data.is_empty() && group.len() > 1 { Vec::new() } else { notes.clone() };
            if count > 1 {
                let tie = self
                    .ties(service)
                    .first()
                    .map_or("a container".to_owned(), |it| self.project.describe(it));
                if let Some(port) = service.ports.fixed_on_host() {
                    let cause = format!(
                        "its containers must share {tie} on one host, where only one can have port {port}"
                    );
                    return Err(ComposeError::of_service(
                        &service.name,
                        "ports",
                        cause,
                        "publish the port on all hosts",
                    ));
                }
                notes.push(format!("all its containers run on {}, because of {tie}", hosts[host].name()));
            }
            let counts = (count > 0).then_some((host, count)).into_iter().collect();
            Ok((service.name.as_str(), Placement { counts, may_be_anywhere, notes }))
        };
        group.iter().map(place).collect()
    }

    /// How many of the project's services with one container a host has.
    fn singles_on(self, host: usize) -> usize {
        let singles = self.project.services.values().filter(|it| it.deploy.scale == Scale::Replicas(1));
        singles.filter(|it| self.cluster.hosts[host].containers_of(&it.name).next().is_some()).count()
    }

    /// The containers of a service on as many hosts as possible.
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
        for (_, host) in self.hosts().filter(|(_, host)| host.is_absent() && self.holds(host, service)) {
            placement.notes.push(format!("nothing starts in place of its container on {}", host.name()));
            wanted = wanted.saturating_sub(1);
        }
        let is_exclusive =
            service.ports.fixed_on_host().is_some() || service.setting("network_mode") == "host";
        let max = if is_exclusive { 1 } else { service.deploy.max_per_host.unwrap_or(usize::MAX) };
        let stays = |host: &usize| hosts[*host].takes_containers() || has_data;
        let mut counts: BTreeMap<usize, usize> =
            allowed.iter().copied().filter(stays).map(|it| (it, present(it).min(max))).collect();
        let mut total: usize = counts.values().sum();
        while total > wanted {
            // A run that was interrupted has left containers of two revisions on one host.
            let revisions = |host: usize| {
                let containers = hosts[host].containers_of(&service.name);
                containers
                    .map(|it| (it.revision(), it.image_fingerprint()))
                    .collect::<std::collections::BTreeSet<_>>()
                    .len()
            };
            let idle = |host: usize| hosts[host].containers_of(&service.name).filter(|it| !it.runs()).count();
            let fullest =
                counts.iter_mut().max_by_key(|(host, count)| (**count, revisions(**host), idle(**host)));
            fullest.into_iter().for_each(|(_, count)| *count -= 1);
            total -= 1;
        }
        let candidates = if total < wanted { self.candidates(&[service], allowed)? } else { Vec::new() };
        for _ in total..wanted {
            let count = |host: &usize| counts.get(host).copied().unwrap_or_default();
            let free = candidates.iter().filter(|host| count(host) < max);
            let emptiest = free
                .min_by_key(|host| (count(host), !self.holds(&hosts[**host], service)))
                .ok_or_else(|| {
                    let cause = format!(
                        "{wanted} containers do not fit on {} hosts with {max} each",
                        candidates.len()
                    );
                    let key = if is_exclusive { "ports" } else { "deploy.placement.max_replicas_per_node" };
                    ComposeError::of_service(&service.name, key, cause, "ask for fewer, or add hosts")
                })?;
            *counts.entry(*emptiest).or_default() += 1;
        }
        counts.retain(|_, count| *count > 0);
        Ok(Placement { counts, ..placement })
    }

    /// Containers that still get clients can be neither replaced nor left out.
    fn check_reachable(self, service: &ComposeService) -> Result<(), ComposeError> {
        let has_it = |host: &SurveyedHost| host.footprint.services.contains(&service.name);
        let mut hosts =
            self.hosts().filter(|(_, host)| matches!(host.access, Access::Absent { serves: true, .. }));
        hosts.find(|(_, host)| has_it(host)).map_or(Ok(()), |(host, _)| Err(self.unavailable(service, host)))
    }

    /// The error for a service that needs a host which takes no containers.
    pub(super) fn unavailable(self, service: &ComposeService, host: usize) -> ComposeError {
        let (host, name) = (&self.cluster.hosts[host], self.cluster.hosts[host].name());
        let (cause, hint) = match &host.access {
            Access::Absent { cause, hint, .. } => (format!("cannot be used: {cause}"), hint.clone()),
            _ => (
                format!("has the availability {}", host.node.availability),
                format!("run `overlayctl node update {name} --availability active`"),
            ),
        };
        ComposeError::of_service(&service.name, "", format!("it needs {name}, which {cause}"), hint)
    }
}
