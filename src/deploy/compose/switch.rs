//! Decides which containers `stop`, `start` and `restart` touch, and in which order. None of them may bring back what a
//! deployment or a move has left behind.

use std::collections::BTreeSet;

use overlay_api::text::{Hinted, list};

use super::survey::located;
use super::{Access, ComposeContainer, Condition, Dependencies, SurveyedHost};

/// What happens to the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Those that run stop.
    Stop,
    /// Those that are stopped start.
    Start,
    /// All start anew.
    Restart,
}

/// The input of a plan for `stop`, `start` or `restart`.
#[derive(Debug, Clone, Copy)]
pub struct Switch<'a> {
    /// What happens to the containers.
    pub verb: Verb,
    /// The services that the user has named.
    pub names: &'a [String],
    /// Whether a start includes the dependencies of those, and a restart their dependents with `restart: true`.
    pub with_related: bool,
    /// The services of the user's file, without those of inactive profiles.
    pub file: Option<&'a Dependencies>,
    /// Whether that file may be another project's.
    pub is_file_a_guess: bool,
    /// All nodes.
    pub hosts: &'a [SurveyedHost],
    /// The ids of the containers that a later release has outdated.
    pub outdated: &'a BTreeSet<String>,
}

/// A container, and the place of its host among the nodes.
pub type Located<'a> = (usize, &'a ComposeContainer);

/// The steps of a [`Switch`].
#[derive(Debug, Default)]
pub struct SwitchPlan<'a> {
    /// The services in groups, one after the other. Those of a group do not need each other.
    pub levels: Vec<Vec<ServiceSwitch<'a>>>,
    /// What the user should know.
    pub warnings: Vec<String>,
    /// What cannot be done. The command fails with these after it has done the rest.
    pub failures: Vec<Hinted>,
}

/// One service's part of a [`SwitchPlan`].
#[derive(Debug)]
pub struct ServiceSwitch<'a> {
    /// Its name.
    pub service: String,
    /// Its containers that are concerned, the stopped ones first. For a start, that includes those that run already.
    pub containers: Vec<Located<'a>>,
    /// The services that it needs.
    pub needs: Vec<(String, Condition)>,
    /// Whether its containers are to end with success.
    pub is_job: bool,
    /// Whether it has containers that are to start, and none may.
    pub is_refused: bool,
    /// Whether containers that the command leaves alone can take its clients.
    pub has_substitute: bool,
}

impl<'a> Switch<'a> {
    /// Plans the command.
    pub fn plan(&self) -> SwitchPlan<'a> {
        let mut plan = SwitchPlan::default();
        let recorded =
            self.hosts.iter().filter(|host| host.is_absent()).flat_map(|it| &it.footprint.services);
        let mut all = BTreeSet::from_iter(located(self.hosts).map(|(_, container)| container.service()));
        all.extend(recorded.map(String::as_str));
        let dependencies = self.dependencies(&mut plan.warnings);
        let selected = self.select(&all, &dependencies, &mut plan.warnings);
        for level in dependencies.levels(&selected) {
            let turns =
                level.into_iter().map(|service| self.turn(service, &selected, &dependencies, &mut plan));
            let mut turns = Vec::from_iter(turns);
            // A container has no network from the restart of the one that it has joined until its own.
            turns.sort_by_key(|turn| turn.containers.iter().all(|(_, it)| it.joined().next().is_none()));
            plan.levels.push(turns);
        }
        if self.verb == Verb::Stop {
            plan.levels.reverse();
        }
        for host in self.hosts {
            let Access::Absent { cause, hint, .. } = &host.access else { continue };
            let missed =
                Vec::from_iter(host.footprint.services.iter().filter(|it| selected.contains(it.as_str())));
            if !missed.is_empty() {
                let cause = format!(
                    "{} has containers of {}, and does not answer: {cause}",
                    host.name(),
                    list(&missed, 5)
                );
                plan.failures.push(Hinted::new(cause, format!("{hint}; then run this again")));
            }
        }
        plan
    }

    /// Returns the dependencies. A change of `depends_on` replaces no container, so the file knows better than the labels.
    fn dependencies(&self, warnings: &mut Vec<String>) -> Dependencies {
        let file = self.file.cloned().unwrap_or_default();
        let labels = Dependencies::of_containers(self.hosts);
        let mut known = if self.is_file_a_guess { labels.or(file) } else { file.or(labels) };
        let services = BTreeSet::from_iter(located(self.hosts).map(|(_, container)| container.service()));
        let unknown =
            Vec::from_iter(services.iter().filter(|it| known.services().all(|known| known != **it)));
        if services.len() > 1 && !unknown.is_empty() && self.file.is_none() {
            warnings.push(format!(
                "version 0.2.0 has not recorded the depends_on of {}; it counts only with the project's file",
                list(&unknown, 5)
            ));
        }
        known.add_joins(self.hosts);
        known
    }

    fn select(
        &self,
        all: &BTreeSet<&'a str>,
        dependencies: &Dependencies,
        warnings: &mut Vec<String>,
    ) -> BTreeSet<&'a str> {
        if self.names.is_empty() {
            let file = self.file.filter(|_| !self.is_file_a_guess && self.verb != Verb::Restart);
            let is_active = |service: &&str| file.is_none_or(|file| file.services().any(|it| it == *service));
            let (active, others): (BTreeSet<&str>, BTreeSet<&str>) = all.iter().copied().partition(is_active);
            if !others.is_empty() {
                warnings.push(format!(
                    "the file's active profiles do not have {}; name a service to include it",
                    list(&Vec::from_iter(others), 5)
                ));
            }
            return active;
        }
        let mut open = Vec::from_iter(self.names.iter().map(String::as_str));
        let mut reached = BTreeSet::new();
        while let Some(name) = open.pop() {
            if reached.insert(name) && self.with_related {
                open.extend(dependencies.edges().filter_map(|(service, other, need)| match self.verb {
                    Verb::Start => (service == name).then_some(other),
                    Verb::Restart => (other == name && need.restarts).then_some(service),
                    Verb::Stop => None,
                }));
            }
        }
        all.iter().copied().filter(|service| reached.contains(service)).collect()
    }

    fn turn(
        &self,
        service: String,
        selected: &BTreeSet<&str>,
        dependencies: &Dependencies,
        plan: &mut SwitchPlan<'a>,
    ) -> ServiceSwitch<'a> {
        let is_job = self.hosts.iter().any(|host| host.footprint.completed.contains(&service))
            || dependencies.edges().any(|(_, other, need)| other == service && need.condition.is_completed);
        // A restart reaches a job that was not named only because its `depends_on` asks for that.
        let is_wanted = self.names.contains(&service) || self.verb == Verb::Restart && !self.names.is_empty();
        let mut containers = Vec::new();
        let mut blockers = Vec::new();
        for (host, container) in located(self.hosts).filter(|(_, it)| it.service() == service) {
            let is_finished = is_job && container.status() == "exited" && container.exit_code() == 0;
            match self.verb {
                Verb::Stop => containers.extend(container.is_up().then_some((host, container))),
                _ if is_finished && !is_wanted => {}
                _ => match self.blocker(host, container) {
                    Some(blocker) => blockers.push(blocker),
                    None => containers.push((host, container)),
                },
            }
        }
        containers.sort_by_key(|(_, container)| container.runs());
        let is_refused = containers.is_empty() && !blockers.is_empty();
        if is_refused {
            plan.failures.append(&mut blockers);
        }
        plan.warnings.extend(blockers.into_iter().map(|blocker| blocker.cause));

        let backend_of = |container: &'a ComposeContainer| container.label("overlay.service");
        let stands_in = |other: &'a ComposeContainer| {
            let stays = !selected.contains(other.service())
                || self.verb == Verb::Restart && other.service() != service;
            stays
                && other.runs()
                && other.is_backend()
                && containers.iter().any(|it| backend_of(it.1) == backend_of(other))
        };
        let serves_unseen = |host: &SurveyedHost| {
            matches!(host.access, Access::Absent { serves: true, .. })
                && host.footprint.services.contains(&service)
        };
        let has_substitute =
            located(self.hosts).any(|(_, other)| stands_in(other)) || self.hosts.iter().any(serves_unseen);
        let needs = dependencies.edges().filter(|(it, ..)| *it == service);
        let needs = needs.map(|(_, other, need)| (other.to_owned(), need.condition)).collect();
        ServiceSwitch { service, containers, needs, is_job, is_refused, has_substitute }
    }

    /// Why a container must not start.
    fn blocker(&self, index: usize, container: &ComposeContainer) -> Option<Hinted> {
        const UP: &str = "`overlayctl compose up` brings the service up to date";
        let host = &self.hosts[index];
        let service = container.service();
        let refuse = |cause: &str, hint: &str| {
            Some(Hinted::new(
                format!("{} on {} is not started: {cause}", container.name(), host.name()),
                hint,
            ))
        };
        if let Some(damage) = &host.record.damage {
            return refuse(&damage.cause, &damage.hint);
        }
        if let Some(mark) = host.footprint.mark_of_service(service) {
            return refuse(&mark.cause(host.name()), &mark.hint(service, host.name()));
        }
        if container.is_up() {
            return None;
        }
        if self.outdated.contains(&container.id) {
            return refuse("it is of an earlier release", UP);
        }
        // Compose gives a container its secrets at the first start, and the hooks of `pre_start` come before that.
        if container.status() == "created" {
            return refuse("its deployment has not ended", UP);
        }
        if !container.writes_to_mount() {
            return None;
        }
        let is_successor = |other: &ComposeContainer| {
            (other.revision(), &other.image) != (container.revision(), &container.image)
                && (other.status() == "created" || other.started() > container.started())
        };
        if host.containers_of(service).any(is_successor) {
            return refuse("a later release may have changed its data", UP);
        }
        let has_data = |host: &SurveyedHost| host.footprint.data.contains_key(service);
        let may_be_home = |other: &SurveyedHost| {
            let is_used = other.is_absent() && other.footprint.services.contains(service)
                || other.containers_of(service).any(|it| !self.outdated.contains(&it.id));
            has_data(other)
                && other.footprint.mark_of_service(service).is_none()
                && (is_used || !has_data(host))
        };
        let mut others = self.hosts.iter().filter(|other| other.node.id != host.node.id);
        let home =
            others.find(|other| container.label("overlay.volumes") != "per-host" && may_be_home(other))?;
        refuse(&format!("{} may have newer data of {service}", home.name()), UP)
    }
}

impl ComposeContainer {
    /// Whether it runs, or Docker is about to start it again.
    pub fn is_up(&self) -> bool {
        self.runs() || self.status() == "restarting"
    }
}
