//! Carries out a plan, as a pure function from a state and an event to operations. Any operation can fail, hang, or be the last one,
//! and the next plan goes on from what the hosts have then. An operation without an answer never makes it stop a container.
//! It watches the containers that it has started until it ends, and looks at them before it removes an old one.
//!
//! | module | content |
//! |---|---|
//! | `operation` | the operations and their answers |
//! | `expectation` | what new containers must do, and whether they may be writing data meanwhile |
//! | `service` | the phases of one service |
//! | `way_back` | whether the whole release is taken back after a failure |
//! | `site` | the steps of one service on one host, and what follows a failure |

mod expectation;
mod operation;
mod service;
mod site;
mod way_back;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use overlay_core::projects::ProjectRecord;

use self::expectation::Expectation;
pub use self::operation::{
    Answer, ClusterAction, ContainerAction, Creation, Event, HostAction, Operation, ServiceAction, Watched,
};
use self::service::{MONITOR, ServiceRollout};
use self::site::HostRollout;
use super::{ClusterSurvey, ComposeContainer, Footprint, Project, ProjectPlan, ServicePlan, SparePlan};

/// How many hosts the project, or one of its services, works on at once.
const MAX_HOSTS: usize = 32;

/// The state of a rollout.
#[derive(Debug)]
pub struct Rollout<'a> {
    project: &'a Project,
    cluster: &'a ClusterSurvey,
    plan: &'a ProjectPlan<'a>,
    orphans: &'a BTreeSet<String>,
    timeout: Option<Duration>,
    phases: VecDeque<Phase>,
    /// The operations of the present phase that have not begun, and the number of those that have not ended.
    queue: VecDeque<Operation>,
    busy: usize,
    /// What the containers of each service have listened on.
    listened: Vec<BTreeSet<u16>>,
    /// What is recorded for each host that has answered.
    footprints: BTreeMap<usize, Footprint>,
    /// The hosts whose label and file differ.
    behind: BTreeSet<usize>,
    /// The containers that Compose has made last, by their host and their service.
    created: BTreeMap<(usize, usize), Vec<ComposeContainer>>,
    /// The orphans whose containers are gone.
    removed: BTreeSet<String>,
    services: Vec<ServiceRollout<'a>>,
    /// The services that have been recreated a second time, for a restored container that they join.
    rejoined: BTreeSet<usize>,
    turns: ComposeSlots,
    has_failed: bool,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    AskPorts,
    RecordStart,
    Cluster(ClusterAction),
    Prepare,
    /// Removes the orphans whose ports or data other services need.
    MakeWay,
    /// Runs all services at once, each as soon as its dependencies allow.
    Services,
    /// Looks at the new containers of all services that have succeeded so far.
    Watch,
    /// Replaces the spares. Until then, those of the release before can stand in. They stay for a service that has failed.
    Spares,
    RemoveOrphans,
    Tidy,
    RecordEnd,
}

/// The progress of a service in a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It waits for its dependencies.
    Waiting,
    Begun,
    /// Its containers run, and all nodes know their names.
    Started,
    Serves,
    /// Its containers have ended with success.
    Completed,
    Failed,
}

/// The state of a host on which the change of a service has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureState {
    /// The containers before go on serving.
    OldServes,
    /// The containers before were made again, and serve.
    Restored,
    /// A container goes on starting, because it may be writing data.
    Slow,
    /// The containers that have failed are still there.
    Down,
    /// They are still there, because another image than the former one has written to the data.
    Written,
    /// An operation had no answer, and nothing was taken back.
    Unknown,
}

/// The service that may use the Compose of each host. Two of them would both create a volume.
#[derive(Debug, Default)]
struct ComposeSlots(BTreeMap<usize, usize>);

impl<'a> Rollout<'a> {
    /// Creates a rollout. `orphans` are the services whose containers go, and `timeout` is the user's limit for a start.
    pub fn new(
        project: &'a Project,
        cluster: &'a ClusterSurvey,
        plan: &'a ProjectPlan<'a>,
        orphans: &'a BTreeSet<String>,
        timeout: Option<Duration>,
    ) -> Self {
        let answered = cluster.hosts.iter().enumerate().filter(|(_, host)| host.survey().is_some());
        let phases = [
            Phase::AskPorts,
            Phase::RecordStart,
            Phase::Cluster(ClusterAction::CreateNetworks),
            Phase::Cluster(ClusterAction::BeginPolicies),
            Phase::Prepare,
            Phase::MakeWay,
            Phase::Services,
            Phase::Watch,
            Phase::Spares,
            Phase::RemoveOrphans,
            Phase::Tidy,
            Phase::Watch,
            Phase::RecordEnd,
            Phase::Cluster(ClusterAction::FinishPolicies),
        ];
        Self {
            project,
            cluster,
            plan,
            orphans,
            timeout,
            phases: phases.into(),
            queue: VecDeque::new(),
            busy: 0,
            listened: vec![BTreeSet::new(); plan.services.len()],
            behind: answered.clone().filter(|(_, host)| host.record.is_behind).map(|it| it.0).collect(),
            created: BTreeMap::new(),
            footprints: answered.map(|(index, host)| (index, host.footprint.clone())).collect(),
            removed: BTreeSet::new(),
            services: Vec::new(),
            rejoined: BTreeSet::new(),
            turns: ComposeSlots::default(),
            has_failed: false,
        }
    }

    /// The first operations. All can run at once, and each must end in an event. The rollout is over when none is open.
    pub fn start(&mut self) -> Vec<Operation> {
        self.advance()
    }

    /// The operations that follow from an event.
    pub fn step(&mut self, Event { operation, answer }: Event) -> Vec<Operation> {
        match (operation, answer) {
            (Operation::Service(service, ServiceAction::AskPorts(_)), Answer::Ports(ports)) => {
                self.busy -= 1;
                self.listened[service] = ports;
            }
            // The services run, so the rest of the rollout goes on without a spare.
            (Operation::Host(_, HostAction::Spares(_)), answer) => {
                self.busy -= 1;
                self.has_failed |= matches!(answer, Answer::Unknown);
            }
            (Operation::Watch(Some(asker), _), answer) => {
                if let Answer::Relapsed(relapsed) = &answer {
                    for (index, service) in self.services.iter_mut().enumerate() {
                        service.relapse(relapsed, index == asker);
                    }
                }
                self.services[asker].hear(&answer);
            }
            (Operation::Watch(None, _), Answer::Relapsed(relapsed)) => {
                self.busy -= 1;
                self.services.iter_mut().for_each(|service| service.relapse(&relapsed, false));
                self.phases.push_front(Phase::Watch);
            }
            (
                Operation::Watch(None, _)
                | Operation::Cluster(_)
                | Operation::Host(..)
                | Operation::Service(_, ServiceAction::AskPorts(_)),
                answer,
            ) => {
                self.busy -= 1;
                if matches!(answer, Answer::Unknown) {
                    self.has_failed = true;
                    self.phases.clear();
                }
            }
            (Operation::Service(service, _), answer) => self.services[service].hear(&answer),
            (Operation::Containers { service, host, action }, answer) => {
                // The clients must not wait for the work of other services.
                if !matches!((&action, &answer), (ContainerAction::Hold(_), Answer::Done)) {
                    self.turns.give_back(host, service);
                }
                if let (
                    ContainerAction::Create { .. } | ContainerAction::Restore { .. },
                    Answer::Containers(all),
                ) = (&action, &answer)
                {
                    self.created.insert((host, service), all.clone());
                }
                self.services[service].site(host).hear(action, answer);
            }
        }
        self.advance()
    }

    /// Whether it is over, and all that the plan says has happened.
    pub fn has_succeeded(&self) -> bool {
        !self.has_failed && self.phases.is_empty() && self.busy == 0
    }

    /// Records what should run, now that it is over.
    pub fn record_wanted(&self, record: &mut ProjectRecord) {
        let has_succeeded =
            |service: usize| self.services.get(service).is_some_and(|it| it.stage.has_succeeded());
        self.plan.record_wanted(self.project, self.cluster, has_succeeded, record);
        record.take_down(|name| self.removed.contains(name));
    }

    /// What is left on a host, if the change of a service has failed there.
    pub fn failure_state(&self, service: usize, host: usize) -> Option<FailureState> {
        self.services.get(service)?.sites.get(&host)?.failure_state
    }

    /// Returns the hosts of each service that run the plan's release, and those that run the one before it. Both are empty unless the
    /// rollout has stopped between the two.
    pub fn releases(&self) -> [Vec<(usize, Vec<usize>)>; 2] {
        let hosts_where = |runs: fn(&HostRollout<'a>) -> bool| {
            let hosts_of = |(index, service): (usize, &ServiceRollout<'a>)| {
                let replaces = service.sites.values().any(|site| site.plan.has_outdated);
                let hosts = service.hosts_where(runs);
                (replaces && !hosts.is_empty()).then_some((index, hosts))
            };
            Vec::from_iter(self.services.iter().enumerate().filter_map(hosts_of))
        };
        let both = [hosts_where(HostRollout::runs_new), hosts_where(HostRollout::runs_former)];
        if both.iter().any(Vec::is_empty) { Default::default() } else { both }
    }

    /// Whether containers of the release before are gone, and were not made again.
    pub fn has_removed_any(&self) -> bool {
        !self.removed.is_empty()
            || self.services.iter().flat_map(|it| it.sites.values()).any(HostRollout::has_lost_any)
    }

    fn advance(&mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        loop {
            let room = (MAX_HOSTS - self.busy).min(self.queue.len());
            operations.extend(self.queue.drain(..room));
            self.busy += room;
            if self.busy > 0 || !self.advance_services(&mut operations) {
                return operations;
            }
            match self.phases.pop_front() {
                Some(phase) => self.queue = self.enter(phase).into(),
                None => return operations,
            }
        }
    }

    /// Returns whether all services have ended. Each stands after those that it depends on, so one pass is enough.
    fn advance_services(&mut self, operations: &mut Vec<Operation>) -> bool {
        for index in 0..self.services.len() {
            if self.services[index].stage == Stage::Waiting {
                match self.blocker(index) {
                    Some((name, Stage::Failed)) => self.services[index].skip(name),
                    Some(_) => continue,
                    None => {}
                }
                self.services[index].stage = Stage::Begun;
            }
            let closed = self.follow_joined(index);
            let (earlier, rest) = self.services.split_at_mut(index);
            let needed = || {
                let names = self.plan.needed_by(self.plan.services[index].service);
                let needed = earlier.iter().filter(|it| names.contains(it.plan.service.name.as_str()));
                needed.flat_map(|it| it.watched(Duration::ZERO)).collect()
            };
            operations.extend(rest[0].advance(&mut self.turns, &closed, &needed));
        }
        self.has_failed |= self.services.iter().any(|service| service.stage == Stage::Failed);
        self.services.iter().all(|service| service.stage.is_final())
    }

    /// Lets a service follow the one whose network namespace it shares, host by host. Returns the hosts on which it must still wait.
    fn follow_joined(&mut self, index: usize) -> BTreeSet<usize> {
        let service = self.plan.services[index].service;
        let Some(joined) = self.services.iter().find(|it| service.is_in_network_of(&it.plan.service.name))
        else {
            return BTreeSet::new();
        };
        if !joined.stage.is_final() {
            let is_closed = |site: &HostRollout<'_>| !site.is_joinable || site.failure_state.is_some();
            return joined.hosts_where(is_closed).into_iter().collect();
        }
        let is_restored =
            |site: &HostRollout<'_>| site.is_joinable && site.failure_state == Some(FailureState::Restored);
        let restored = joined.hosts_where(is_restored);
        if !restored.is_empty() && self.services[index].can_rejoin() && self.rejoined.insert(index) {
            self.services[index].rejoin(restored);
        }
        BTreeSet::new()
    }

    /// The first service that is not far enough for this one to change, with its stage.
    fn blocker(&self, index: usize) -> Option<(&'a str, Stage)> {
        let plan = &self.plan.services[index];
        let rollout_of = |name: &str| self.services[..index].iter().find(|it| it.plan.service.name == name);
        let stage_of = |name: &str| rollout_of(name).map(|it| it.stage);
        // The services in its network namespace are down until they follow, so it also waits for what they need.
        let all = [plan].into_iter().chain(self.expectation(plan).joiners());
        let all =
            all.flat_map(|it| it.service.dependencies.iter().map(|dependency| (it.service, dependency)));
        let mut dependencies = all.filter_map(|(service, (name, condition))| {
            let rollout = rollout_of(name)?;
            let is_enough = match rollout.stage {
                Stage::Begun | Stage::Started if rollout.is_joined && service.is_in_network_of(name) => true,
                Stage::Waiting | Stage::Begun => false,
                Stage::Started => !condition.is_healthy && !condition.is_completed,
                Stage::Serves | Stage::Completed => true,
                // A container that it has joined is a new one even if that service was taken back.
                Stage::Failed => !condition.is_required || service.joins.contains(name),
            };
            (!is_enough).then_some((name.as_str(), rollout.stage))
        });
        let mut holders = plan.predecessors().filter_map(|name| Some((name, stage_of(name)?)));
        let holder = holders.find(|(_, stage)| !stage.has_succeeded());
        dependencies.next().or(holder).filter(|_| plan.has_changes())
    }

    fn enter(&mut self, phase: Phase) -> Vec<Operation> {
        let services = self.plan.services.iter().enumerate();
        match phase {
            Phase::AskPorts => {
                let models = services.map(|(index, plan)| (index, self.expectation(plan).models()));
                let asked = models.filter(|(_, models)| !models.is_empty());
                asked
                    .map(|(index, models)| Operation::Service(index, ServiceAction::AskPorts(models)))
                    .collect()
            }
            Phase::RecordStart => self.record(Self::footprint_at_start),
            Phase::Cluster(ClusterAction::FinishPolicies) | Phase::RemoveOrphans if self.has_failed => {
                Vec::new()
            }
            Phase::Cluster(action) => vec![Operation::Cluster(action)],
            Phase::Prepare => self.on_hosts(&HostAction::Prepare, |host| {
                self.plan.services.iter().any(|it| it.hosts.get(&host).is_some_and(|it| it.starts()))
            }),
            Phase::MakeWay => {
                let plan = self.plan;
                self.remove_orphans(|orphan| {
                    plan.services.iter().any(|it| it.predecessors().any(|name| name == orphan))
                })
            }
            Phase::Services => {
                let rollout = |(index, plan)| {
                    ServiceRollout::new(index, self.expectation(plan), &self.listened[index], self.timeout)
                };
                self.services = services.map(rollout).collect();
                Vec::new()
            }
            Phase::Watch => {
                let watched = self.succeeded().flat_map(|it| it.watched(it.plan.monitor.unwrap_or(MONITOR)));
                let watched = Vec::from_iter(watched);
                if watched.is_empty() { Vec::new() } else { vec![Operation::Watch(None, watched)] }
            }
            Phase::Spares => {
                let due = (0..self.cluster.hosts.len()).map(|host| (host, self.spare_changes(host)));
                let due = due.filter(|(_, changes)| !changes.is_empty());
                due.map(|(host, changes)| Operation::Host(host, HostAction::Spares(changes))).collect()
            }
            Phase::RemoveOrphans => self.remove_orphans(|_| true),
            Phase::Tidy => self.on_hosts(&HostAction::Tidy, |host| {
                let changes =
                    |it: &ServicePlan<'_>| it.hosts.get(&host).is_some_and(|it| !it.changes.is_empty());
                self.plan.services.iter().any(changes)
                    || self.spare_changes(host).iter().any(|(_, it)| !it.old.is_empty())
                    || !self.removed.is_disjoint(&self.footprints[&host].services)
            }),
            Phase::RecordEnd => self.record(Self::footprint_at_end),
        }
    }

    const fn expectation(&self, plan: &'a ServicePlan<'a>) -> Expectation<'a> {
        Expectation { project: self.project, cluster: self.cluster, whole: self.plan, plan }
    }

    fn succeeded(&self) -> impl Iterator<Item = &ServiceRollout<'a>> {
        self.services.iter().filter(|it| it.stage.has_succeeded())
    }

    /// Returns a host's spare plans. They include kept spares, whose addresses an interrupted run may not have awaited.
    fn spare_changes(&self, host: usize) -> Vec<(String, SparePlan)> {
        let plans = self.succeeded().map(|it| it.plan);
        let planned = plans.filter_map(|it| Some((it.service.name.clone(), it.spares.get(&host)?.clone())));
        let removal = |name: &String| {
            Some((name.clone(), SparePlan::removal(&self.project.name, name, &self.cluster.hosts[host])?))
        };
        planned.chain(self.orphans.iter().filter(|_| !self.has_failed).filter_map(removal)).collect()
    }

    fn on_hosts(&self, action: &HostAction, is_due: impl Fn(usize) -> bool) -> Vec<Operation> {
        self.footprints
            .keys()
            .filter(|host| is_due(**host))
            .map(|host| Operation::Host(*host, action.clone()))
            .collect()
    }

    fn remove_orphans(&mut self, is_due: impl Fn(&str) -> bool) -> Vec<Operation> {
        let due = Vec::from_iter(self.orphans.difference(&self.removed).filter(|name| is_due(name)).cloned());
        let removals = self.footprints.keys().filter_map(|host| {
            let containers = due.iter().flat_map(|name| self.cluster.hosts[*host].containers_of(name));
            let doomed: Vec<ComposeContainer> = containers.cloned().collect();
            (!doomed.is_empty()).then_some(Operation::Host(*host, HostAction::RemoveOrphans(doomed)))
        });
        let removals = removals.collect();
        self.removed.extend(due);
        removals
    }

    /// Stores the footprints that have changed.
    fn record(&mut self, footprint_of: fn(&Self, usize) -> Footprint) -> Vec<Operation> {
        let mut operations = Vec::new();
        for host in Vec::from_iter(self.footprints.keys().copied()) {
            let footprint = footprint_of(self, host);
            let stored = &self.footprints[&host];
            let has_changed =
                footprint != *stored && (footprint.is_worth_keeping() || stored.is_worth_keeping());
            if self.behind.remove(&host) || has_changed {
                operations.push(Operation::Host(host, HostAction::Record(footprint.clone().into())));
            }
            self.footprints.insert(host, footprint);
        }
        operations
    }

    fn footprint_at_start(&self, host: usize) -> Footprint {
        let mut footprint = self.footprints[&host].clone();
        footprint
            .note_anonymous(ComposeContainer::anonymous_volumes_of(self.cluster.hosts[host].containers()));
        self.plan.record_start(host, &mut footprint);
        for (plan, listened) in self.plan.services.iter().zip(&self.listened) {
            if plan.hosts.get(&host).is_some_and(|it| it.starts()) {
                footprint
                    .starting
                    .insert(plan.service.name.clone(), self.expectation(plan).starting(listened));
            }
        }
        let folder = self.cluster.hosts[host].survey().and_then(|survey| survey.folder.to_str());
        footprint.folder = folder.filter(|_| !footprint.is_empty()).map(str::to_owned);
        footprint
    }

    fn footprint_at_end(&self, host: usize) -> Footprint {
        let mut footprint = self.footprints[&host].clone();
        footprint.note_anonymous(ComposeContainer::anonymous_volumes_of(
            self.created.iter().filter(|((on, _), _)| *on == host).flat_map(|it| it.1),
        ));
        self.removed.iter().for_each(|service| footprint.remove_containers(service));
        footprint.spares.retain(|service| self.has_failed || !self.orphans.contains(service));
        for (index, rollout) in self.services.iter().enumerate() {
            let name = &rollout.plan.service.name;
            match rollout.stage {
                Stage::Completed => _ = footprint.completed.insert(name.clone()),
                Stage::Serves => _ = footprint.completed.remove(name),
                _ => {}
            }
            if rollout.stage.has_succeeded() {
                if let Some(containers) = self.created.get(&(host, index)) {
                    footprint
                        .leave_anonymous(name, |volume| containers.iter().any(|it| it.mounts_volume(volume)));
                }
                rollout.plan.record_end(host, &mut footprint);
            }
            let is_over = |site: &HostRollout<'_>| {
                site.has_served() || site.failure_state == Some(FailureState::Restored)
            };
            if rollout.stage.has_succeeded() || rollout.sites.get(&host).is_some_and(is_over) {
                footprint.starting.remove(name);
            }
        }
        footprint
    }
}

impl Stage {
    const fn has_succeeded(self) -> bool {
        matches!(self, Self::Serves | Self::Completed)
    }

    const fn is_final(self) -> bool {
        matches!(self, Self::Serves | Self::Completed | Self::Failed)
    }
}

impl FailureState {
    /// Whether it is known that no container is still starting.
    const fn is_settled(self) -> bool {
        !matches!(self, Self::Slow | Self::Unknown)
    }
}

impl ComposeSlots {
    fn take(&mut self, host: usize, service: usize) -> bool {
        *self.0.entry(host).or_insert(service) == service
    }

    fn give_back(&mut self, host: usize, service: usize) {
        self.0.retain(|other_host, holder| (*other_host, *holder) != (host, service));
    }
}
