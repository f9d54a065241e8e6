//! Decides whether a service can move to a host, and what moves with it. A move changes the host and nothing else: the new
//! containers have the settings and the image of the old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use overlay_api::model::{Availability, Protocol};

use super::checks::{check_inactive, check_target, notes};
use super::placeholder::anonymous_volumes;
use super::{CopyState, DataCopy, MoveMark, MoveStep, copies};
use crate::compose::json::text;
use crate::compose::plan::group_of;
use crate::compose::project::HostConstraint;
use crate::compose::revision::is_same;
use crate::compose::{
    Access, AnonymousVolume, ClusterSurvey, ComposeContainer, ComposeError, ComposeService, Footprint,
    Project, SurveyedHost, UpOptions, plan,
};

/// What the user asks of `move`.
#[derive(Debug, Clone, Copy)]
pub struct MoveRequest<'a> {
    /// The service to move.
    pub service: &'a str,
    /// The host that it moves to.
    pub target: usize,
    /// Whether the old copy that an earlier move has left there may be deleted.
    pub replaces_old_copy: bool,
}

/// A move of services from one host to another.
#[derive(Debug, Clone)]
pub struct MovePlan {
    /// The host that they leave.
    pub source: usize,
    /// The host that they move to.
    pub target: usize,
    /// The services, each after those that it depends on.
    pub services: Vec<String>,
    /// Those that start on the target.
    pub started: BTreeSet<String>,
    /// Those whose containers are stopped. The next `up` starts them on the target.
    pub stopped: BTreeSet<String>,
    /// Their containers on the source.
    pub old: Vec<ComposeContainer>,
    /// What is copied.
    pub copies: Vec<DataCopy>,
    /// The step to begin with. Services that can run on both hosts at once have none: a rolling update moves them.
    pub first: Option<MoveStep>,
    /// The project, with the target as the only host of these services.
    pub project: Project,
    /// The cluster as it is when the new containers start.
    pub after: ClusterSurvey,
    /// What the user should know.
    pub notes: Vec<String>,
    /// The service that the user has named.
    pub(super) service: String,
    /// The footprints of the source and of the target before this run.
    pub(super) before: [Footprint; 2],
    /// The target's entries of [`Footprint::data`].
    pub(super) data: BTreeMap<String, BTreeSet<String>>,
    /// The anonymous volumes of the services.
    pub(super) anonymous: BTreeSet<AnonymousVolume>,
    /// The copied volumes that the source has recorded as the project's own.
    pub(super) own_volumes: BTreeSet<String>,
}

/// Plans `move`. There is no plan if the service is on the target already.
///
/// # Errors
/// The service cannot run on the target as it runs now, or its data cannot go there.
pub fn plan_move(
    project: &Project,
    cluster: &ClusterSurvey,
    request: MoveRequest<'_>,
) -> Result<Option<MovePlan>, ComposeError> {
    let MoveRequest { service, target, .. } = request;
    let hosts = &cluster.hosts;
    let all = UpOptions { services: project.services.keys().cloned().collect(), ..UpOptions::default() };
    let group = group_of(project, cluster, &all, service)?;
    let options =
        UpOptions { services: group.iter().map(|it| it.name.clone()).collect(), ..UpOptions::default() };
    let containers = |host: usize| {
        Vec::from_iter(group.iter().flat_map(|it| hosts[host].containers_of(&it.name)).cloned())
    };
    let (source, first, running) = match interrupted(cluster, request) {
        Some((source, step, mark)) => (source, step, Some(&mark.running)),
        None => {
            let home = home(project, cluster, &options, service)?;
            let is_left = |host: &usize| {
                *host != target
                    && hosts[*host].footprint.mark_of_service(service).is_none()
                    && !containers(*host).is_empty()
            };
            let has_data = group.iter().any(|it| hosts[home].footprint.data.contains_key(&it.name));
            match (0..hosts.len()).find(is_left).filter(|_| !has_data) {
                _ if home != target => {
                    let mark = hosts[target].footprint.mark_of_service(service);
                    (
                        home,
                        MoveStep::Reserve,
                        mark.filter(|it| it.state != CopyState::Old).map(|it| &it.running),
                    )
                }
                Some(source) => (source, MoveStep::Reserve, None),
                None if has_data || !containers(home).is_empty() => return Ok(None),
                None => return Err(not_deployed(service)),
            }
        }
    };
    check_target(&group, service, [&hosts[source], &hosts[target]])?;
    let old = containers(source);
    let is_new = first == MoveStep::Reserve;
    let mut anonymous = hosts[source].anonymous_volumes();
    anonymous.retain(|it| {
        options.services.contains(&it.service)
            && !(is_new && hosts[source].footprint.mark_of_store(&it.name).is_some())
    });
    let copies = if is_new {
        check_inactive(project, &group, service, &hosts[source])?;
        copies::find(project, &group, &old, &anonymous, [&hosts[source], &hosts[target]])
    } else {
        Vec::new()
    };
    let has_record = group.iter().any(|it| hosts[source].footprint.data.contains_key(&it.name));
    // Many hosts have a path by chance.
    if is_new && old.is_empty() && !has_record && copies.iter().all(|it| it.name.starts_with('/')) {
        return Err(not_deployed(service));
    }

    let runs = |it: &&ComposeContainer| it.is_up();
    let mut started = BTreeSet::from_iter(old.iter().filter(runs).map(|it| it.service().to_owned()));
    started.extend(running.into_iter().flatten().filter(|it| options.services.contains(*it)).cloned());
    while let Some(joined) = group
        .iter()
        .filter(|it| started.contains(&it.name))
        .flat_map(|it| &it.joins)
        .find(|it| !started.contains(*it))
    {
        started.insert(joined.clone());
    }
    let has_anonymous = |name: &str| {
        anonymous.iter().any(|it| it.service == name && !it.is_left)
            || old.iter().any(|it| it.service() == name && anonymous_volumes(it).next().is_some())
    };
    let with_data = group.iter().filter(|it| !it.data.is_empty() || has_anonymous(&it.name));
    // A store that the source has never had must not pass for one that the target has lost.
    let arriving = |service: &ComposeService| {
        let names = service.data.iter().map(|store| (project.describe(store), project.is_remote(store)));
        names
            .filter(|(name, is_remote)| !is_new || *is_remote || copies.iter().any(|it| it.name == *name))
            .map(|it| it.0)
            .collect()
    };
    let mut moving = MovePlan {
        source,
        target,
        services: options.services.iter().cloned().collect(),
        stopped: &old.iter().map(|it| it.service().to_owned()).collect::<BTreeSet<_>>() - &started,
        started,
        data: with_data.map(|it| (it.name.clone(), arriving(it))).collect(),
        own_volumes: copies
            .iter()
            .map(|it| it.name.clone())
            .filter(|it| hosts[source].footprint.volumes.contains(it))
            .collect(),
        anonymous,
        old,
        copies,
        first: Some(first),
        project: pinned(project, &options, &hosts[target]),
        after: cluster.clone(),
        notes: notes(project, &group, [&hosts[source], &hosts[target]]),
        service: service.to_owned(),
        before: [source, target].map(|host| hosts[host].footprint.clone()),
    };
    moving.predict_after();
    let arrival = plan(&moving.project, &moving.after, &options)?;
    let differs = |container: &&ComposeContainer| {
        arrival.services.iter().any(|plan| {
            plan.service.name == container.service() && !is_same(&plan.revision, container.revision())
        })
    };
    if let Some(container) = moving.old.iter().find(differs).filter(|_| is_new) {
        let cause =
            format!("{} was made from other settings or files than the file has now", container.name());
        let hint = "a move changes only the host: run `overlayctl compose up` first, or leave the change out until the move is done";
        return Err(ComposeError::of_service(container.service(), "", cause, hint));
    }
    let can_roll = moving.stopped.is_empty() && arrival.services.iter().all(|it| it.stops_first.is_none());
    moving.services = arrival.services.iter().map(|it| it.service.name.clone()).collect();
    if is_new && can_roll && moving.copies.is_empty() {
        moving.first = None;
        moving.after = cluster.clone();
    } else if is_new {
        moving.check_leftovers(&hosts[target], &containers(target), request)?;
    }
    Ok(Some(moving))
}

/// A move to the target that was interrupted after its switch: its source, the step that is due, and the source's mark.
fn interrupted<'a>(
    cluster: &'a ClusterSurvey,
    request: MoveRequest<'_>,
) -> Option<(usize, MoveStep, &'a MoveMark)> {
    let service = request.service;
    let target = &cluster.hosts[request.target];
    if cluster.hosts.iter().any(|it| it.node.id != target.node.id && it.footprint.data.contains_key(service))
    {
        return None;
    }
    cluster.hosts.iter().enumerate().find_map(|(index, source)| {
        let left = source.footprint.mark_of_service(service);
        let left = left.filter(|it| it.state == CopyState::Old && it.peer == target.name())?;
        let has_containers = left.services.iter().any(|it| source.containers_of(it).next().is_some());
        let is_on_target =
            target.footprint.data.contains_key(service) || target.footprint.services.contains(service);
        // Restored managers may have the mark of a move that has long ended, and only the source knows better.
        let is_certain = source.survey().is_some() || !left.running.is_empty();
        let step = match target.footprint.mark_of_service(service) {
            Some(it) if is_certain && it.state == CopyState::Incomplete && it.peer == source.name() => {
                MoveStep::MarkCurrent
            }
            None if is_on_target && (has_containers || !left.running.is_empty()) => MoveStep::Start,
            _ => return None,
        };
        Some((index, step, left))
    })
}

/// The host on which `up` would keep the services, if neither a constraint nor a drain were to send them away.
fn home(
    project: &Project,
    cluster: &ClusterSurvey,
    options: &UpOptions,
    service: &str,
) -> Result<usize, ComposeError> {
    let mut free = project.clone();
    let mut active = cluster.clone();
    free.services.values_mut().for_each(|it| it.deploy.constraints.clear());
    active.hosts.iter_mut().for_each(|host| host.node.availability = Availability::Active);
    // A constraint may be all that tells which of several copies counts.
    let present =
        plan(&free, &active, options).or_else(|error| plan(project, &active, options).map_err(|_| error))?;
    let used = present.services.iter().flat_map(|it| &it.hosts).filter(|(_, on_host)| on_host.count > 0);
    let used = Vec::from_iter(BTreeSet::from_iter(used.map(|(host, _)| *host)));
    let is_spread = present.services.iter().any(|it| it.service.deploy.is_spread());
    match used[..] {
        [home] if !is_spread => Ok(home),
        [] => Err(not_deployed(service)),
        _ => {
            let hint = "choose its hosts in deploy.placement.constraints, and run `overlayctl compose up`";
            Err(ComposeError::of_service(service, "deploy", "its containers spread over several hosts", hint))
        }
    }
}

fn not_deployed(service: &str) -> ComposeError {
    let hint = "`overlayctl compose up` deploys it, on a host that deploy.placement.constraints allows";
    ComposeError::of_service(service, "", "no host that answers has containers or data of it", hint)
}

fn pinned(project: &Project, options: &UpOptions, target: &SurveyedHost) -> Project {
    let mut project = project.clone();
    let constraint = format!("node.id=={}", target.node.id).parse().ok().map(HostConstraint::Node);
    for service in project.services.values_mut().filter(|it| options.services.contains(&it.name)) {
        service.deploy.pin.clone_from(&constraint);
    }
    project
}

impl MovePlan {
    /// The label of the containers that copy the data. Its value is the project's name.
    pub const HELPER_LABEL: &'static str = "overlay.compose.move";

    /// The names of the source and of the target.
    pub fn names(&self) -> [&str; 2] {
        [self.source, self.target].map(|host| self.after.hosts[host].name())
    }

    /// The options for the plan that starts these services.
    pub fn options(services: &BTreeSet<String>) -> UpOptions {
        UpOptions { services: services.clone(), ..UpOptions::default() }
    }

    /// The ports that the old containers have of their own host.
    pub fn host_ports(&self) -> BTreeSet<(Protocol, u16)> {
        self.old.iter().filter(|it| it.runs()).flat_map(ComposeContainer::fixed_host_ports).collect()
    }

    /// The restart policy that an old container gets back after a failure. A run that was killed may have taken its own.
    pub fn restart_policy(&self, container: &ComposeContainer) -> String {
        let policy = &container.host_config.restart_policy;
        let in_file =
            self.project.services.get(container.service()).and_then(|it| it.setting("restart").as_str());
        match (text(&policy["Name"]), policy["MaximumRetryCount"].as_u64()) {
            ("" | "no", _) => in_file.unwrap_or("no").to_owned(),
            (name, Some(count @ 1..)) => format!("{name}:{count}"),
            (name, _) => name.to_owned(),
        }
    }

    /// Why a failed start cannot be taken back, even if both copies are the same. `new` has the target's containers of the moving
    /// services, with those of their hooks.
    pub fn forbids_return(&self, new: &[ComposeContainer]) -> Option<String> {
        if self.first != Some(MoveStep::Reserve) {
            return Some("an earlier run has copied the data".to_owned());
        }
        let all_run =
            self.started.iter().all(|service| new.iter().any(|it| it.service() == service && it.runs()));
        let at_work = new.iter().find(|it| it.runs() && (all_run || it.writes_to_mount()));
        at_work.map(|it| format!("{} runs on {}", it.name(), self.names()[1]))
    }

    /// Notes which containers of the moving services the target has.
    pub fn set_placeholders(&mut self, containers: Vec<ComposeContainer>) {
        if let Access::Answered(survey) = &mut self.after.hosts[self.target].access {
            let is_moving = |it: &ComposeContainer| self.services.iter().any(|name| name == it.service());
            survey.containers.retain(|it| !is_moving(it));
            survey.containers.extend(containers.into_iter().filter(is_moving));
        }
    }

    /// Creates an error about the data of the service that the user has named.
    pub(super) fn refusal(&self, cause: impl Display, hint: impl Display) -> ComposeError {
        ComposeError::of_service(&self.service, "volumes", cause, hint)
    }

    /// Makes `after` into the cluster as it is after the switch. The old containers are left out, because the move removes them.
    fn predict_after(&mut self) {
        for step in [MoveStep::Reserve, MoveStep::Claim, MoveStep::MarkOld, MoveStep::MarkCurrent] {
            if let Some(host) = self.recorded_by(step).filter(|_| self.first <= Some(step)) {
                let mut footprint = self.after.hosts[host].footprint.clone();
                self.record(step, &mut footprint);
                self.after.hosts[host].footprint = footprint;
                self.after.hosts[host].record.is_behind = false;
            }
        }
        // The copies go only to empty places, so the marks of other projects are about copies that are gone.
        self.after.hosts[self.target].record.other_moves.clear();
        if let Access::Answered(survey) = &mut self.after.hosts[self.source].access {
            survey.containers.retain(|it| self.old.iter().all(|old| old.id != it.id));
        }
        if let Access::Answered(survey) = &mut self.after.hosts[self.target].access {
            for copy in &self.copies {
                let path = Path::new(&copy.to);
                _ = if copy.is_volume() {
                    survey.volumes.insert(copy.to.clone())
                } else {
                    survey.paths.insert(path.into())
                };
                survey.empty_volumes.remove(&copy.to);
                survey.empty_paths.remove(path);
                survey.hidden_paths.remove(path);
                survey.broken_links.remove(path);
            }
        }
        if self.first == Some(MoveStep::Reserve) {
            let mut placeholders = self.old.clone();
            placeholders.retain(|it| anonymous_volumes(it).next().is_some());
            placeholders.iter_mut().for_each(|it| "created".clone_into(&mut it.state.status));
            self.set_placeholders(placeholders);
        }
    }
}
