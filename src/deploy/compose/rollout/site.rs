//! The rollout of one service on one host. It takes a change back only if it knows that no new container is at work.

use std::collections::{BTreeSet, VecDeque};

use overlay_core::services::stand_in::Awaited;

use super::{Answer, ContainerAction as Action, Creation, FailureState};
use crate::compose::{Change, ComposeContainer, HostPlan, Progress, ReadinessCriteria};

/// The rollout settings that all hosts of a service share.
#[derive(Debug, Clone)]
pub(super) struct RolloutSettings {
    /// What is expected of its containers.
    pub(super) criteria: ReadinessCriteria,
    /// What the containers before have listened on.
    pub(super) listened: BTreeSet<u16>,
    /// Whether outdated containers serve beside the new ones, so that a new one that fails can go.
    pub(super) has_fallback: bool,
    /// Whether the containers that stay may lack their clients, because a run was interrupted or others are to go.
    pub(super) admits_kept: bool,
    /// Whether new connections wait while its containers are recreated.
    pub(super) is_held: bool,
}

#[derive(Debug)]
pub(super) struct HostRollout<'a> {
    pub(super) plan: &'a HostPlan<'a>,
    terms: RolloutSettings,
    /// The number of hooks that must end with success before a container starts here, and how many have.
    hooks: usize,
    hooks_done: usize,
    steps: VecDeque<Step>,
    is_busy: bool,
    /// The ids of the containers that were there before the present change.
    known: BTreeSet<String>,
    /// The containers that the present change has made.
    new: Vec<ComposeContainer>,
    /// The containers that it has stopped for them.
    stopped: Vec<ComposeContainer>,
    /// The containers that serve, and of which not all nodes may know that.
    serving: Vec<ComposeContainer>,
    /// The containers that will not serve, and those that do not serve yet and may be writing data.
    failed: Vec<ComposeContainer>,
    slow: Vec<ComposeContainer>,
    is_restoring: bool,
    /// The results of the containers that have started successfully.
    pub(super) passed: Vec<Progress>,
    /// What is left here, once the change has failed.
    pub(super) failure_state: Option<FailureState>,
}

#[derive(Debug)]
enum Step {
    Do(Action),
    /// Awaits the containers that the step before has made.
    AwaitNew,
    /// Goes on if all that were awaited serve, and otherwise takes back what it safely can.
    Judge,
}

impl<'a> HostRollout<'a> {
    pub(super) fn new(plan: &'a HostPlan<'a>, terms: RolloutSettings, hooks: usize) -> Self {
        let containers = plan.kept.iter().copied().chain(old_containers(plan));
        Self {
            plan,
            terms,
            hooks,
            hooks_done: 0,
            steps: VecDeque::new(),
            is_busy: false,
            known: containers.map(|container| container.id.clone()).collect(),
            new: Vec::new(),
            stopped: Vec::new(),
            serving: Vec::new(),
            failed: Vec::new(),
            slow: Vec::new(),
            is_restoring: false,
            passed: Vec::new(),
            failure_state: None,
        }
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_busy && self.steps.is_empty()
    }

    /// Starts the kept containers that are stopped, and `count` new ones.
    pub(super) fn add(&mut self, count: usize) {
        self.create(Creation::Add(count));
    }

    /// Lets all nodes learn the names of the containers that were added.
    pub(super) fn introduce(&mut self) {
        self.steps.extend(self.new.iter().map(|it| Step::Do(Action::Introduce(it.clone().into()))));
    }

    /// Awaits the containers that were added, and those that stay.
    pub(super) fn await_all(&mut self) {
        self.steps.push_back(Step::AwaitNew);
        for container in &self.plan.kept {
            self.then(self.awaiting(container));
        }
        self.steps.push_back(Step::Judge);
    }

    /// Starts new containers beside these, which go when the new ones serve.
    pub(super) fn replace(&mut self, old: Vec<ComposeContainer>) {
        self.create(Creation::Add(old.len()));
        self.steps.extend([Step::AwaitNew, Step::Judge]);
        self.retire(old);
    }

    /// Stops these containers, and starts new ones. With `drains`, other hosts take the service's clients meanwhile.
    pub(super) fn recreate(&mut self, old: Vec<ComposeContainer>, drains: bool) {
        let running = running(&old);
        if !running.is_empty() && drains {
            self.then(Action::Drain(running.clone()));
        }
        if !running.is_empty() && self.terms.is_held && !self.terms.criteria.must_complete {
            self.then(Action::Hold(running));
        }
        self.stopped = old;
        self.create(Creation::Recreate(self.plan.count));
        self.steps.extend([Step::AwaitNew, Step::Judge]);
    }

    /// Removes containers, when their clients have gone to others.
    pub(super) fn retire(&mut self, old: Vec<ComposeContainer>) {
        let running = running(&old);
        if !running.is_empty() {
            self.then(Action::Drain(running));
        }
        if !old.is_empty() {
            self.then(Action::Remove(old));
        }
    }

    /// Removes containers, whose clients wait for the containers that another host is about to start.
    pub(super) fn hand_over(&mut self, old: Vec<ComposeContainer>, host: usize) {
        self.then(Action::Hold(running(&old)));
        self.then(Action::Remove(old));
        self.then(Action::PassHold(host));
    }

    /// The next action, unless one is under way. `take_turn` is asked for an action that needs the host's Compose, or begins a
    /// pause that must not wait for it.
    pub(super) fn next(&mut self, take_turn: impl FnOnce() -> bool) -> Option<Action> {
        while !self.is_busy {
            match self.steps.pop_front()? {
                Step::AwaitNew => self.first(self.new.iter().map(|it| self.awaiting(it)).collect()),
                Step::Judge => self.judge(),
                Step::Do(action) => {
                    let needs_turn =
                        matches!(action, Action::Hold(_) | Action::Create { .. } | Action::Restore { .. });
                    if needs_turn && !take_turn() {
                        self.first(vec![action]);
                        return None;
                    }
                    self.is_busy = true;
                    return Some(action);
                }
            }
        }
        None
    }

    pub(super) fn hear(&mut self, action: Action, answer: Answer) {
        self.is_busy = false;
        match (action, answer) {
            (Action::Create { starts, .. }, Answer::Containers(all)) => self.created(all, starts),
            (Action::Create { .. }, _) => {
                self.give_up(FailureState::Unknown);
                self.first(vec![Action::List]);
            }
            (Action::List, Answer::Containers(all)) => self.recover(all),
            (Action::Restore { awaited, .. }, Answer::Containers(all)) => {
                let criteria = ReadinessCriteria { awaited, replaces: false, ..self.terms.criteria.clone() };
                self.first(all.into_iter().map(|it| Action::Await(it.into(), criteria.clone())).collect());
            }
            (Action::StartHook { .. }, Answer::Containers(hook)) => {
                let criteria = ReadinessCriteria {
                    must_complete: true,
                    may_write: true,
                    is_backend: false,
                    ..self.terms.criteria.clone()
                };
                self.first(hook.into_iter().map(|it| Action::Await(it.into(), criteria.clone())).collect());
            }
            (Action::Await(container, _), Answer::Progress(progress)) if self.is_restoring => {
                if progress == Progress::Serves {
                    self.failure_state = Some(FailureState::Restored);
                    self.then(Action::Admit(container));
                }
            }
            (Action::Await(hook, _), Answer::Progress(progress)) if self.is_in_hooks(&hook) => {
                self.hook_ended(&progress);
            }
            (Action::Await(container, criteria), Answer::Progress(progress)) => {
                self.awaited(*container, &criteria, &progress);
            }
            (Action::AskConnections(container), Answer::Connected(false)) => self.failed.push(*container),
            (Action::AskConnections(container), _) => self.slow.push(*container),
            (Action::Release, Answer::Unknown) => {
                self.steps.clear();
                self.failure_state.get_or_insert(FailureState::Unknown);
            }
            (_, Answer::Done) => {}
            _ => self.give_up(FailureState::Unknown),
        }
    }

    fn create(&mut self, creation: Creation) {
        self.then(Action::Create { creation, starts: self.hooks_done == self.hooks });
    }

    fn created(&mut self, all: Vec<ComposeContainer>, has_started: bool) {
        self.new = all;
        self.new.retain(|container| !self.known.contains(&container.id));
        if !has_started {
            self.next_hook();
        }
    }

    fn is_in_hooks(&self, awaited: &ComposeContainer) -> bool {
        !self.known.contains(&awaited.id) && self.new.iter().all(|container| container.id != awaited.id)
    }

    fn next_hook(&mut self) {
        if self.hooks_done == self.hooks {
            self.first(vec![Action::Create { creation: Creation::Add(0), starts: true }]);
            self.then(Action::ClearHooks);
            return;
        }
        match self.new.first().or(self.plan.kept.first().copied()) {
            Some(created) => {
                self.first(vec![Action::StartHook { number: self.hooks_done, created: created.id.clone() }]);
            }
            None => self.give_up(FailureState::Unknown),
        }
    }

    fn hook_ended(&mut self, progress: &Progress) {
        match progress {
            Progress::Completed => {
                self.hooks_done += 1;
                self.next_hook();
            }
            Progress::Failed(_) => {
                self.failed.clone_from(&self.new);
                self.take_back();
            }
            _ => self.give_up(FailureState::Slow),
        }
    }

    fn awaiting(&self, container: &ComposeContainer) -> Action {
        let mut criteria = self.terms.criteria.clone();
        criteria.is_backend &= container.is_backend();
        criteria.may_write |= container.anonymous_volume().is_some();
        Action::Await(container.clone().into(), criteria)
    }

    fn awaited(&mut self, container: ComposeContainer, criteria: &ReadinessCriteria, progress: &Progress) {
        match progress {
            Progress::Serves => {
                self.passed.push(Progress::Serves);
                // Otherwise a drain is the user's own.
                if self.terms.admits_kept || !self.known.contains(&container.id) || !container.runs() {
                    self.serving.push(container);
                }
            }
            Progress::Completed => self.passed.push(Progress::Completed),
            Progress::Failed(_) => self.failed.push(container),
            Progress::TimedOut(_) | Progress::Waiting(_) => {
                // The time is over for the other new containers, too.
                let mut late = vec![(container, criteria.may_write)];
                while let Some(Step::Do(Action::Await(other, criteria))) = self.steps.front() {
                    if !self.known.contains(&other.id) {
                        late.push(((**other).clone(), criteria.may_write));
                    }
                    self.steps.pop_front();
                }
                for (container, may_write) in late {
                    if may_write {
                        self.slow.push(container);
                    } else if self.can_take_back() {
                        self.first(vec![Action::AskConnections(container.into())]);
                    } else {
                        self.failed.push(container);
                    }
                }
            }
        }
    }

    fn judge(&mut self) {
        if self.failed.is_empty() && self.slow.is_empty() {
            let serving = std::mem::take(&mut self.serving);
            self.first(serving.into_iter().map(|container| Action::Admit(container.into())).collect());
            if !self.new.is_empty() {
                self.first(vec![Action::Release]);
            }
            self.known.extend(self.new.drain(..).map(|container| container.id));
            self.stopped.clear();
        } else {
            self.take_back();
        }
    }

    /// Recovers from a failure of Compose, or of the connection to it. The containers tell how far it has got.
    fn recover(&mut self, all: Vec<ComposeContainer>) {
        let survivors = Vec::from_iter(
            all.iter().filter(|it| it.runs() && self.stopped.iter().any(|old| old.id == it.id)).cloned(),
        );
        self.created(all, true);
        (self.slow, self.failed) = self.new.iter().cloned().partition(ComposeContainer::runs);
        if self.stopped.is_empty() {
            self.give_up(self.outcome());
            let unstarted = self.failed.clone();
            self.retire(unstarted);
        } else if survivors.is_empty() {
            self.take_back();
        } else {
            self.give_up(FailureState::OldServes);
            survivors.into_iter().for_each(|container| self.then(Action::Admit(container.into())));
        }
    }

    fn can_take_back(&self) -> bool {
        self.terms.has_fallback || self.stopped.iter().any(ComposeContainer::runs)
    }

    fn take_back(&mut self) {
        self.give_up(self.outcome());
        if self.terms.has_fallback {
            let failed = self.failed.clone();
            self.retire(failed);
        } else if let Some(former) = self.stopped.iter().find(|it| it.runs()).filter(|_| self.slow.is_empty())
        {
            let awaited = Awaited::after(&self.terms.listened, &[].into(), &former.exposed());
            let restore =
                Action::Restore { former: former.clone().into(), count: self.stopped.len(), awaited };
            self.is_restoring = true;
            self.first(vec![restore]);
        }
    }

    fn outcome(&self) -> FailureState {
        match (self.slow.is_empty(), self.terms.has_fallback) {
            (false, _) => FailureState::Slow,
            (true, true) => FailureState::OldServes,
            (true, false) => FailureState::Down,
        }
    }

    fn give_up(&mut self, failure_state: FailureState) {
        self.failure_state = Some(failure_state);
        self.steps = [Step::Do(Action::Release)].into();
    }

    fn then(&mut self, action: Action) {
        self.steps.push_back(Step::Do(action));
    }

    fn first(&mut self, actions: Vec<Action>) {
        actions.into_iter().rev().for_each(|action| self.steps.push_front(Step::Do(action)));
    }
}

/// The containers that go from a host.
pub(super) fn old_containers<'a>(plan: &'a HostPlan<'a>) -> impl Iterator<Item = &'a ComposeContainer> {
    let of_change = |change: &'a Change<'a>| match change {
        Change::Add(_) => &[][..],
        Change::Replace(old) | Change::Remove(old) => std::slice::from_ref(old),
        Change::Recreate(old) => old,
    };
    plan.changes.iter().flat_map(of_change).copied()
}

fn running(containers: &[ComposeContainer]) -> Vec<ComposeContainer> {
    containers.iter().filter(|container| container.runs()).cloned().collect()
}
