//! The rollout of one service, in phases. All hosts end a phase before the next begins, and a failure ends the rollout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use overlay_core::services::stand_in::Awaited;

use super::expectation::Expectation;
use super::operation::Creation;
use super::site::{HostRollout, RolloutSettings, old_containers};
use super::{Answer, ComposeSlots, FailureState, MAX_HOSTS, Operation, ServiceAction, Stage, Watched};
use crate::compose::{Change, ComposeContainer, Goal, Progress, ServicePlan};

/// How long a new container must serve, unless the file has `update_config.monitor`. Only the first old container of a service
/// waits for it, while it is drained anyway, and so does the end of the rollout.
pub(super) const MONITOR: Duration = Duration::from_secs(5);

/// Containers with their hosts.
type Placed = Vec<(usize, Vec<ComposeContainer>)>;

#[derive(Debug)]
pub(super) struct ServiceRollout<'a> {
    /// Its place in the plan.
    index: usize,
    pub(super) plan: &'a ServicePlan<'a>,
    phases: VecDeque<Phase>,
    pub(super) sites: BTreeMap<usize, HostRollout<'a>>,
    is_busy: bool,
    has_failed: bool,
    /// Whether a new container fails by its first exit.
    is_strict: bool,
    /// Whether other services run in its network namespace.
    pub(super) is_joined: bool,
    pub(super) stage: Stage,
}

#[derive(Debug)]
enum Phase {
    Do(ServiceAction),
    /// Removes the containers that are in the way of new ones.
    MakeRoom,
    /// Starts containers. Each pair is a host and its number of new containers.
    Add(Vec<(usize, usize)>),
    Introduce,
    /// Lets the services begin that only wait for a start.
    Started,
    Await,
    /// Carries out these changes, each given by its host and its place there.
    Replace(Vec<(usize, usize)>),
    /// Looks at its new containers and at those of the services that it needs. Its own must have served for this time.
    Watch(Duration),
    Drain(Placed),
    Remove(Placed),
    /// Recreates the containers on these hosts once more, because the one that they have joined was taken back.
    Rejoin(Vec<usize>),
}

impl<'a> ServiceRollout<'a> {
    /// Creates a service's rollout. `listened` has the ports of its old containers, and `timeout` is the user's limit for a start.
    pub(super) fn new(
        index: usize,
        expectation: Expectation<'a>,
        listened: &BTreeSet<u16>,
        timeout: Option<Duration>,
    ) -> Self {
        let (plan, is_resumed) = (expectation.plan, expectation.is_resumed());
        let criteria = expectation.criteria(listened, timeout);
        let first_goal = expectation.first_goal();
        let is_strict = criteria.replaces && !expectation.may_be_disturbed();
        let replaces = plan.hosts.values().flat_map(old_containers).any(ComposeContainer::runs);
        let awaited = (plan.has_changes() || is_resumed).then(|| criteria.awaited.clone());
        let terms = RolloutSettings {
            has_fallback: criteria.replaces && plan.stops_first.is_none(),
            criteria,
            first_goal,
            listened: listened.clone(),
            admits_kept: replaces || is_resumed,
            is_held: plan.service.is_held,
        };
        let with_hooks = hosts_with_hooks(plan);
        let hooks = |host| if with_hooks.contains(host) { plan.service.pre_start.len() } else { 0 };
        let sites = plan
            .hosts
            .iter()
            .map(|(host, it)| (*host, HostRollout::new(it, terms.clone(), hooks(host))))
            .collect();
        let phases = phases(expectation, awaited, replaces, &with_hooks);
        let is_joined = matches!(first_goal, Some(Goal::Running | Goal::Healthy));
        Self {
            index,
            plan,
            phases,
            sites,
            is_busy: false,
            has_failed: false,
            is_strict,
            is_joined,
            stage: Stage::Waiting,
        }
    }

    /// Leaves the service as it is, because the service of this name has failed.
    pub(super) fn skip(&mut self, failed: &str) {
        self.phases = [Phase::Do(ServiceAction::Skip(failed.to_owned()))].into();
        self.has_failed = true;
    }

    pub(super) fn hosts_where(&self, holds: impl Fn(&HostRollout<'a>) -> bool) -> Vec<usize> {
        self.sites.iter().filter(|(_, site)| holds(site)).map(|(host, _)| *host).collect()
    }

    /// Whether it has succeeded, or has failed and could not go back, as when the container that it joins has gone meanwhile.
    pub(super) fn can_rejoin(&self) -> bool {
        self.stage.has_succeeded()
            || self.stage == Stage::Failed && self.sites.values().any(HostRollout::is_stranded)
    }

    /// Lets it join the containers that were restored on these hosts.
    pub(super) fn rejoin(&mut self, hosts: Vec<usize>) {
        let sites = self.sites.iter_mut().filter(|(host, site)| hosts.contains(host) && site.is_stranded());
        sites.for_each(|(_, site)| site.begin_again());
        self.phases.push_back(Phase::Rejoin(hosts));
        self.stage = Stage::Begun;
    }

    /// The containers that it has seen to serve, each of which must have done so for `period`.
    pub(super) fn watched(&self, period: Duration) -> impl Iterator<Item = Watched> {
        let (service, is_strict) = (self.index, self.is_strict);
        let admitted =
            self.sites.iter().flat_map(|(host, site)| site.admitted.iter().map(|it| (*host, it.clone())));
        admitted.map(move |(host, container)| Watched { service, host, container, period, is_strict })
    }

    /// Fails the service for those of these containers that are its own. With `takes_back`, it goes back to the old containers. That
    /// is too late once other services have gone ahead, and wrong for a container that may only be slow.
    pub(super) fn relapse(&mut self, relapsed: &[(Watched, Progress)], takes_back: bool) {
        let has_fallback = self.sites.values().any(HostRollout::runs_former);
        let first = relapsed.iter().find(|(it, _)| it.service == self.index && takes_back);
        for (host, site) in &mut self.sites {
            if let Some((new, _)) = first {
                site.note_retargeted(&new.container);
            }
            let own = Vec::from_iter(
                relapsed.iter().filter(|(it, _)| (it.service, it.host) == (self.index, *host)),
            );
            if own.is_empty() {
                continue;
            }
            if takes_back && own.iter().all(|(_, progress)| matches!(progress, Progress::Failed(_))) {
                site.relapse(own.iter().map(|(it, _)| it.container.clone()).collect(), has_fallback);
            } else {
                site.failure_state.get_or_insert(FailureState::Down);
            }
            if self.stage.is_final() {
                self.stage = Stage::Failed;
            }
        }
    }

    /// The operations that can begin now. On the `closed` hosts, no container is created yet. `needed` are the new containers of
    /// the services that this one needs.
    pub(super) fn advance(
        &mut self,
        turns: &mut ComposeSlots,
        closed: &BTreeSet<usize>,
        needed: &dyn Fn() -> Vec<Watched>,
    ) -> Vec<Operation> {
        let mut operations = Vec::new();
        while !self.is_busy && !self.stage.is_final() {
            let mut busy = self.sites.values().filter(|site| site.is_busy).count();
            for (host, site) in &mut self.sites {
                if busy < MAX_HOSTS
                    && let Some(action) =
                        site.next(|| !closed.contains(host) && turns.take(*host, self.index))
                {
                    operations.push(Operation::Containers { service: self.index, host: *host, action });
                    busy += 1;
                }
            }
            if !self.sites.values().all(HostRollout::is_idle) {
                break;
            }
            if self.sites.values().any(|site| site.failure_state.is_some()) {
                self.fail();
            }
            if !self.sites.values().all(HostRollout::is_idle) {
                continue;
            }
            match self.phases.pop_front() {
                Some(phase) => operations.extend(self.enter(phase, needed)),
                None => self.stage = self.end(),
            }
        }
        operations
    }

    pub(super) fn hear(&mut self, answer: &Answer) {
        self.is_busy = false;
        if matches!(answer, Answer::Unknown | Answer::Relapsed(_)) {
            self.fail();
        }
    }

    /// Marks the rollout as failed. Whichever containers run now must get clients again when Docker restarts them. But one that is
    /// left to go on starting listens on nothing yet, and must not pass for a model.
    fn fail(&mut self) {
        let is_known =
            self.sites.values().filter_map(|site| site.failure_state).all(FailureState::is_settled);
        self.phases
            .retain(|phase| is_known && matches!(phase, Phase::Do(ServiceAction::SettleClusterService(_))));
        self.sites.values_mut().for_each(HostRollout::readmit);
        self.has_failed = true;
    }

    fn end(&self) -> Stage {
        let passed = || self.sites.values().flat_map(|site| &site.passed);
        match passed().next() {
            _ if self.has_failed => Stage::Failed,
            Some(_) if passed().all(|progress| *progress == Progress::Completed) => Stage::Completed,
            _ => Stage::Serves,
        }
    }

    fn enter(&mut self, phase: Phase, needed: &dyn Fn() -> Vec<Watched>) -> Option<Operation> {
        match phase {
            Phase::Do(action) => {
                self.is_busy = true;
                return Some(Operation::Service(self.index, action));
            }
            Phase::MakeRoom => self.make_room(),
            Phase::Add(counts) => {
                counts.into_iter().for_each(|(host, count)| self.site(host).create(Creation::Add(count)));
            }
            Phase::Introduce => self.sites.values_mut().for_each(HostRollout::introduce),
            Phase::Started => self.stage = Stage::Started,
            Phase::Await => self.sites.values_mut().for_each(HostRollout::await_all),
            Phase::Replace(batch) => self.replace(&batch),
            Phase::Watch(period) => {
                let watched = Vec::from_iter(self.watched(period).chain(needed()));
                self.is_busy = !watched.is_empty();
                return self.is_busy.then_some(Operation::Watch(Some(self.index), watched));
            }
            Phase::Drain(all) => all.into_iter().for_each(|(host, old)| self.site(host).drain(&old)),
            Phase::Remove(all) => all.into_iter().for_each(|(host, old)| self.site(host).remove(old)),
            Phase::Rejoin(hosts) => {
                for (_, site) in
                    self.sites.iter_mut().filter(|(host, it)| hosts.contains(host) && it.plan.count > 0)
                {
                    site.recreate(site.admitted.clone(), false);
                }
            }
        }
        None
    }

    fn make_room(&mut self) {
        let removals = removals(self.plan, true);
        let losing =
            Vec::from_iter(removals.iter().filter(|(_, old)| old.iter().any(ComposeContainer::runs)));
        let staying = Vec::from_iter(self.plan.hosts.iter().filter(|(_, it)| it.count > 0));
        // A service that only changes its host has nobody else for its clients.
        let successor = match (&losing[..], &staying[..]) {
            ([(from, _)], [(to, there)])
                if from != *to && there.kept.is_empty() && old_containers(there).next().is_none() =>
            {
                Some((*from, **to))
            }
            _ => None,
        };
        for (host, old) in removals {
            match successor {
                Some((from, to)) if from == host => self.site(host).hand_over(old, to),
                _ => self.site(host).retire(old),
            }
        }
    }

    fn replace(&mut self, batch: &[(usize, usize)]) {
        let plan = self.plan;
        let is_spared = |host: &usize| batch.iter().all(|(other, _)| other != host);
        let others_serve = plan.hosts.iter().any(|(host, it)| it.count > 0 && is_spared(host));
        for changes in batch.chunk_by(|(one, _), (other, _)| one == other) {
            let site = self.site(changes[0].0);
            let mut replaced = 0;
            for (_, place) in changes {
                match &site.plan.changes[*place] {
                    Change::Recreate(old) => {
                        site.recreate(old.iter().copied().cloned().collect(), others_serve);
                    }
                    Change::Replace(_) => replaced += 1,
                    Change::Add(_) | Change::Remove(_) => {}
                }
            }
            if replaced > 0 {
                site.add_serving(replaced);
            }
        }
    }

    pub(super) fn site(&mut self, host: usize) -> &mut HostRollout<'a> {
        self.sites.get_mut(&host).expect("each host of the plan has a site")
    }
}

fn phases(
    expectation: Expectation<'_>,
    awaited: Option<Awaited>,
    replaces: bool,
    with_hooks: &BTreeSet<usize>,
) -> VecDeque<Phase> {
    let plan = expectation.plan;
    let mut phases = VecDeque::new();
    if replaces {
        phases.push_back(Phase::Watch(Duration::ZERO));
    }
    let settles = awaited.is_some() && plan.cluster_service.is_some();
    if !plan.takes_ports_of.is_empty() {
        phases.push_back(Phase::Do(ServiceAction::AwaitFreePorts));
    }
    phases.extend([Phase::Do(ServiceAction::OpenClusterService(awaited)), Phase::MakeRoom]);
    // The other hosts wait for the one that runs the hooks.
    let (first, rest) = additions(plan).partition(|(host, _)| with_hooks.contains(host));
    phases.extend([Phase::Add(first), Phase::Add(rest)]);
    if !replaces {
        phases.extend([Phase::Introduce, Phase::Started]);
    }
    phases.push_back(Phase::Await);
    let replacements = Vec::from_iter(replacements(plan));
    let leads = !with_hooks.is_empty() && additions(plan).next().is_none();
    let (first, rest) = replacements.split_at(usize::from(leads).min(replacements.len()));
    let batches = Vec::from_iter(first.chunks(1).chain(rest.chunks(plan.parallelism)));
    // Without `monitor`, only the first batch proves the release. The later ones are looked at as the rollout goes on.
    let period = |number| plan.monitor.unwrap_or(if number == 0 { MONITOR } else { Duration::ZERO });
    for (number, batch) in batches.iter().enumerate() {
        if number > 0 && !plan.delay.is_zero() {
            phases.push_back(Phase::Do(ServiceAction::Delay));
            phases.push_back(Phase::Watch(Duration::ZERO));
        }
        phases.push_back(Phase::Replace(batch.to_vec()));
        match plan.stops_first {
            None => phases.extend(retirement(plan, replaced(plan, batch), period(number))),
            Some(_) if number + 1 < batches.len() => phases.push_back(Phase::Watch(period(number))),
            Some(_) => {}
        }
    }
    phases.extend(retirement(plan, removals(plan, false), period(batches.len())));
    // Services that wait for this one go ahead at once. The end of the rollout makes up for that.
    phases.extend(plan.monitor.or((!expectation.is_awaited()).then_some(MONITOR)).map(Phase::Watch));
    let model = plan.hosts.iter().find(|(_, it)| settles && it.count > 0);
    phases.extend(model.map(|(host, _)| Phase::Do(ServiceAction::SettleClusterService(*host))));
    phases.push_back(Phase::Do(ServiceAction::Outdate));
    phases
}

/// The phases in which old containers go, once the new ones have served for `period`. They keep their clients for the time that the
/// file asks for.
fn retirement(plan: &ServicePlan<'_>, old: Placed, period: Duration) -> Vec<Phase> {
    if old.iter().all(|(_, containers)| containers.is_empty()) {
        return Vec::new();
    }
    let removal = [Phase::Drain(old.clone()), Phase::Watch(period), Phase::Remove(old)];
    plan.monitor.map(Phase::Watch).into_iter().chain(removal).collect()
}

/// The containers beside which a batch starts new ones.
fn replaced(plan: &ServicePlan<'_>, batch: &[(usize, usize)]) -> Placed {
    let old = |(host, place): &(usize, usize)| match plan.hosts[host].changes[*place] {
        Change::Replace(old) => Some(old.clone()),
        _ => None,
    };
    let by_host = batch.chunk_by(|(one, _), (other, _)| one == other);
    by_host.map(|changes| (changes[0].0, changes.iter().filter_map(old).collect())).collect()
}

/// The containers that nothing replaces: those that must go before any starts, or the others. Compose would start a stopped
/// container, and one that forbids a second must go before another host starts one.
fn removals(plan: &ServicePlan<'_>, are_in_the_way: bool) -> Placed {
    let forbids_two = plan.stops_first.is_some() && plan.hosts.values().any(|host| host.starts());
    let due = |change: &Change<'_>| match change {
        Change::Remove(old) if (forbids_two || !old.runs()) == are_in_the_way => Some((*old).clone()),
        _ => None,
    };
    plan.hosts.iter().map(|(host, it)| (*host, it.changes.iter().filter_map(due).collect())).collect()
}

/// The hosts on which containers start beside those that are there, each with the number of new ones.
fn additions<'p>(plan: &'p ServicePlan<'_>) -> impl Iterator<Item = (usize, usize)> + 'p {
    plan.hosts.iter().flat_map(|(host, host_plan)| {
        host_plan
            .changes
            .iter()
            .filter_map(|change| if let Change::Add(count) = change { Some((*host, *count)) } else { None })
    })
}

/// The changes that replace containers, each with its host and its place there.
fn replacements<'p>(plan: &'p ServicePlan<'_>) -> impl Iterator<Item = (usize, usize)> + 'p {
    plan.hosts.iter().flat_map(|(host, host_plan)| {
        let changes = host_plan.changes.iter().enumerate();
        changes
            .filter(|(_, it)| matches!(it, Change::Replace(_) | Change::Recreate(_)))
            .map(|(place, _)| (*host, place))
    })
}

/// Returns the hosts that run the `pre_start` hooks: one, or each that has data of its own.
fn hosts_with_hooks(plan: &ServicePlan<'_>) -> BTreeSet<usize> {
    let has_begun = |host: &usize| plan.hosts[host].kept.iter().any(|container| container.runs());
    let starting = additions(plan).chain(replacements(plan)).map(|(host, _)| host);
    match plan.has_data_per_host {
        _ if plan.service.pre_start.is_empty() => BTreeSet::new(),
        true => starting.filter(|host| !has_begun(host)).collect(),
        false if plan.hosts.keys().any(has_begun) => BTreeSet::new(),
        false => starting.take(1).collect(),
    }
}
