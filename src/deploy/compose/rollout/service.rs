//! The rollout of one service, in phases. All hosts end a phase before the next begins, and a failure ends the rollout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_core::services::stand_in::Awaited;

use super::site::{HostRollout, RolloutSettings, old_containers};
use super::{
    Answer, ComposeSlots, ContainerAction, FailureState, MAX_HOSTS, Operation, ServiceAction, Stage,
};
use crate::compose::{Change, ComposeContainer, Progress, ReadinessCriteria, ServicePlan};

#[derive(Debug)]
pub(super) struct ServiceRollout<'a> {
    /// Its place in the plan.
    index: usize,
    plan: &'a ServicePlan<'a>,
    phases: VecDeque<Phase>,
    sites: BTreeMap<usize, HostRollout<'a>>,
    is_busy: bool,
    has_failed: bool,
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
    /// Removes the containers that nothing replaces.
    Shrink,
}

impl<'a> ServiceRollout<'a> {
    /// Creates a service's rollout. `is_resumed` says that an earlier run has not seen its new containers serve.
    pub(super) fn new(
        index: usize,
        plan: &'a ServicePlan<'a>,
        criteria: ReadinessCriteria,
        listened: &BTreeSet<u16>,
        is_resumed: bool,
    ) -> Self {
        let replaces = plan.hosts.values().flat_map(old_containers).any(ComposeContainer::runs);
        let awaited = (plan.has_changes() || is_resumed).then(|| criteria.awaited.clone());
        let terms = RolloutSettings {
            has_fallback: criteria.replaces && plan.stops_first.is_none(),
            criteria,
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
        let phases = phases(plan, awaited, replaces, &with_hooks);
        Self { index, plan, phases, sites, is_busy: false, has_failed: false, stage: Stage::Waiting }
    }

    /// Leaves the service as it is, because the service of this name has failed.
    pub(super) fn skip(&mut self, failed: &str) {
        self.phases = [Phase::Do(ServiceAction::Skip(failed.to_owned()))].into();
        self.has_failed = true;
    }

    pub(super) fn failure_state(&self, host: usize) -> Option<FailureState> {
        self.sites.get(&host)?.failure_state
    }

    /// The operations that can begin now.
    pub(super) fn advance(&mut self, turns: &mut ComposeSlots) -> Vec<Operation> {
        let mut operations = Vec::new();
        while !self.is_busy && !self.stage.is_final() {
            let mut busy = self.sites.values().filter(|site| site.is_busy()).count();
            for (host, site) in &mut self.sites {
                if busy < MAX_HOSTS
                    && let Some(action) = site.next(|| turns.take(*host, self.index))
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
            match self.phases.pop_front() {
                Some(phase) => operations.extend(self.enter(phase)),
                None => self.stage = self.end(),
            }
        }
        operations
    }

    pub(super) fn hear(&mut self, answer: &Answer) {
        self.is_busy = false;
        if matches!(answer, Answer::Unknown) {
            self.fail();
        }
    }

    pub(super) fn hear_from(&mut self, host: usize, action: ContainerAction, answer: Answer) {
        if let Some(site) = self.sites.get_mut(&host) {
            site.hear(action, answer);
        }
    }

    /// Marks the rollout as failed. Whichever containers run now must get clients again when Docker restarts them. But one that is
    /// left to go on starting listens on nothing yet, and must not pass for a model.
    fn fail(&mut self) {
        let is_known =
            self.sites.values().filter_map(|site| site.failure_state).all(FailureState::is_settled);
        self.phases
            .retain(|phase| is_known && matches!(phase, Phase::Do(ServiceAction::SettleClusterService(_))));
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

    fn enter(&mut self, phase: Phase) -> Option<Operation> {
        match phase {
            Phase::Do(action) => {
                self.is_busy = true;
                return Some(Operation::Service(self.index, action));
            }
            Phase::MakeRoom => self.make_room(),
            Phase::Add(counts) => counts.into_iter().for_each(|(host, count)| self.site(host).add(count)),
            Phase::Introduce => self.sites.values_mut().for_each(HostRollout::introduce),
            Phase::Started => self.stage = Stage::Started,
            Phase::Await => self.sites.values_mut().for_each(HostRollout::await_all),
            Phase::Replace(batch) => self.replace(&batch),
            Phase::Shrink => {
                for (host, old) in self.removals(false) {
                    self.site(host).retire(old);
                }
            }
        }
        None
    }

    fn make_room(&mut self) {
        let removals = self.removals(true);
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

    /// The containers that nothing replaces: those that must go before any starts, or the others. Compose would start a stopped
    /// container, and one that forbids a second must go before another host starts one.
    fn removals(&self, are_in_the_way: bool) -> Vec<(usize, Vec<ComposeContainer>)> {
        let forbids_two =
            self.plan.stops_first.is_some() && self.plan.hosts.values().any(|host| host.starts());
        let due = |change: &Change<'_>| match change {
            Change::Remove(old) if (forbids_two || !old.runs()) == are_in_the_way => Some((*old).clone()),
            _ => None,
        };
        self.plan
            .hosts
            .iter()
            .map(|(host, it)| (*host, it.changes.iter().filter_map(due).collect()))
            .collect()
    }

    fn replace(&mut self, batch: &[(usize, usize)]) {
        let plan = self.plan;
        let is_spared = |host: &usize| batch.iter().all(|(other, _)| other != host);
        let others_serve = plan.hosts.iter().any(|(host, it)| it.count > 0 && is_spared(host));
        for changes in batch.chunk_by(|(one, _), (other, _)| one == other) {
            let site = self.site(changes[0].0);
            let mut replaced = Vec::new();
            for (_, place) in changes {
                match &site.plan.changes[*place] {
                    Change::Recreate(old) => {
                        site.recreate(old.iter().copied().cloned().collect(), others_serve);
                    }
                    Change::Replace(old) => replaced.push((*old).clone()),
                    Change::Add(_) | Change::Remove(_) => {}
                }
            }
            if !replaced.is_empty() {
                site.replace(replaced);
            }
        }
    }

    fn site(&mut self, host: usize) -> &mut HostRollout<'a> {
        self.sites.get_mut(&host).expect("each host of the plan has a site")
    }
}

fn phases(
    plan: &ServicePlan<'_>,
    awaited: Option<Awaited>,
    replaces: bool,
    with_hooks: &BTreeSet<usize>,
) -> VecDeque<Phase> {
    let mut phases = VecDeque::new();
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
    for (number, batch) in first.chunks(1).chain(rest.chunks(plan.parallelism)).enumerate() {
        if number > 0 && !plan.delay.is_zero() {
            phases.push_back(Phase::Do(ServiceAction::Delay));
        }
        phases.push_back(Phase::Replace(batch.to_vec()));
    }
    phases.push_back(Phase::Shrink);
    let model = plan.hosts.iter().find(|(_, it)| settles && it.count > 0);
    phases.extend(model.map(|(host, _)| Phase::Do(ServiceAction::SettleClusterService(*host))));
    phases.push_back(Phase::Do(ServiceAction::Outdate));
    phases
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
