//! The rollout of one service on one host. It takes a change back only if it knows that no new container is at work.

use std::collections::{BTreeSet, VecDeque};

use overlay_core::services::stand_in::Awaited;

use super::{Answer, ContainerAction as Action, Creation, FailureState};
use crate::compose::{Change, ComposeContainer, Excuse, Goal, HostPlan, Progress, ReadinessCriteria};

/// The rollout settings that all hosts of a service share.
#[derive(Debug, Clone)]
pub(super) struct RolloutSettings {
    /// What is expected of its containers.
    pub(super) criteria: ReadinessCriteria,
    /// How far a new container must get before the containers go ahead that it may need.
    pub(super) first_goal: Option<Goal>,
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
    pub(super) is_busy: bool,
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
    /// The old containers that have lost their clients and are still there, and the ids of those that are gone.
    displaced: Vec<ComposeContainer>,
    pub(super) gone: BTreeSet<String>,
    /// The containers that it has given clients, and that the rollout watches.
    pub(super) admitted: Vec<ComposeContainer>,
    /// Whether other containers may join the network namespace of a new one here.
    pub(super) is_joinable: bool,
    /// The results of the containers that have started successfully.
    pub(super) passed: Vec<Progress>,
    /// What is left here, once the change has failed.
    pub(super) failure_state: Option<FailureState>,
}

#[derive(Debug)]
enum Step {
    Do(Action),
    /// Awaits the containers that the step before has made.
    AwaitNew(Goal),
    /// Lets the containers go ahead that the new ones may need, or takes the new ones back as [`Step::Judge`] does.
    Open,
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
            displaced: Vec::new(),
            gone: BTreeSet::new(),
            admitted: Vec::new(),
            is_joinable: false,
            passed: Vec::new(),
            failure_state: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_busy && self.steps.is_empty()
    }

    /// Lets all nodes learn the names of the containers that were added.
    pub(super) fn introduce(&mut self) {
        self.steps.extend(self.new.iter().map(|it| Step::Do(Action::Introduce(it.clone().into()))));
    }

    /// Awaits the containers that were added, and those that stay.
    pub(super) fn await_all(&mut self) {
        self.await_new(&self.plan.kept);
    }

    /// Starts this number of new containers beside those that are there, and awaits them.
    pub(super) fn add_serving(&mut self, count: usize) {
        self.create(Creation::Add(count));
        self.await_new(&[]);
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
        self.await_new(&[]);
    }

    /// Removes containers, when their clients have gone to others.
    pub(super) fn retire(&mut self, old: Vec<ComposeContainer>) {
        self.drain(&old);
        self.remove(old);
    }

    pub(super) fn drain(&mut self, old: &[ComposeContainer]) {
        let running = running(old);
        if !running.is_empty() {
            self.displaced.clone_from(&running);
            self.then(Action::Drain(running));
        }
    }

    pub(super) fn remove(&mut self, old: Vec<ComposeContainer>) {
        self.displaced.clear();
        if !old.is_empty() {
            self.then(Action::Remove(old));
        }
    }

    /// Gives the old containers their clients back, because they stay after all.
    pub(super) fn readmit(&mut self) {
        let displaced = std::mem::take(&mut self.displaced);
        self.first(displaced.into_iter().map(|container| Action::Admit(container.into())).collect());
    }

    /// Notes the old containers whose published ports a new one has taken for other targets.
    pub(super) fn note_retargeted(&mut self, new: &ComposeContainer) {
        let old = old_containers(self.plan).filter(|it| it.runs() && !self.gone.contains(&it.id));
        if self.displaced.is_empty() {
            self.displaced.extend(old.filter(|it| it.published().ne(new.published())).cloned());
        }
    }

    /// Takes back containers that have stopped serving. `has_fallback` says that old ones still run somewhere.
    pub(super) fn relapse(&mut self, failed: Vec<ComposeContainer>, has_fallback: bool) {
        self.terms.has_fallback &= has_fallback;
        let displaced = std::mem::take(&mut self.displaced);
        self.failed = failed;
        self.take_back();
        self.displaced = displaced;
    }

    /// Whether old containers run here that the plan replaces.
    pub(super) fn runs_former(&self) -> bool {
        self.failure_state == Some(FailureState::Restored)
            || self.plan.has_outdated
                && old_containers(self.plan).any(|it| it.runs() && !self.gone.contains(&it.id))
    }

    /// Whether old containers that ran here are gone, and were not made again.
    pub(super) fn has_lost_any(&self) -> bool {
        self.failure_state != Some(FailureState::Restored)
            && old_containers(self.plan).any(|it| it.runs() && self.gone.contains(&it.id))
    }

    /// Whether the new containers have failed, and so has the attempt to make the old ones again.
    pub(super) fn is_stranded(&self) -> bool {
        self.is_restoring && self.failure_state != Some(FailureState::Restored)
    }

    /// Forgets a failure whose cause is gone.
    pub(super) fn begin_again(&mut self) {
        (self.is_restoring, self.failure_state) = (false, None);
        self.failed.clear();
    }

    /// Whether containers of the plan's release run here.
    pub(super) fn runs_new(&self) -> bool {
        !self.admitted.is_empty() || self.plan.kept.iter().any(|it| it.runs() && !self.gone.contains(&it.id))
    }

    /// Whether containers have been started here, and none is left that has not been seen to serve.
    pub(super) fn has_served(&self) -> bool {
        let is_judged = self.failure_state.map_or(self.new.is_empty(), |it| it == FailureState::OldServes);
        is_judged && !self.admitted.is_empty()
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
                Step::AwaitNew(goal) => {
                    self.first(self.new.iter().map(|it| self.awaiting(it, goal)).collect());
                }
                Step::Open => self.open(),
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
        match &action {
            Action::Remove(gone) => self.forget(gone),
            Action::Create { creation: Creation::Recreate(_), .. } => self.forget(&self.stopped.clone()),
            Action::Restore { .. } => self.admitted.clear(),
            _ => {}
        }
        match (action, answer) {
            (Action::Create { starts, .. }, Answer::Containers(all)) => self.created(all, starts),
            (Action::Create { .. }, _) => {
                self.give_up(FailureState::Unknown);
                self.first(vec![Action::List]);
            }
            (Action::List, Answer::Containers(all)) => self.recover(all),
            (Action::Restore { awaited, .. }, Answer::Containers(all)) => {
                let goal = self.terms.first_goal.unwrap_or(Goal::Serving);
                let excuse = Excuse::OtherPort(BTreeSet::new());
                let criteria = ReadinessCriteria {
                    awaited,
                    excuse,
                    goal,
                    replaces: false,
                    ..self.terms.criteria.clone()
                };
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
            (Action::AskWrites { former, .. }, Answer::Written(false)) => self.restore(former),
            (Action::AskWrites { .. }, Answer::Written(true)) => self.give_up(FailureState::Written),
            (Action::Release, Answer::Unknown) => {
                self.steps.clear();
                self.failure_state.get_or_insert(FailureState::Unknown);
            }
            (_, Answer::Done) => {}
            _ => self.give_up(FailureState::Unknown),
        }
    }

    fn forget(&mut self, gone: &[ComposeContainer]) {
        self.gone.extend(gone.iter().map(|container| container.id.clone()));
        self.admitted.retain(|container| !self.gone.contains(&container.id));
    }

    fn await_new(&mut self, kept: &[&ComposeContainer]) {
        let first = self.terms.first_goal.map(|goal| (goal, Step::Open));
        for (goal, verdict) in first.into_iter().chain([(Goal::Serving, Step::Judge)]) {
            self.steps.push_back(Step::AwaitNew(goal));
            for container in kept {
                self.then(self.awaiting(container, goal));
            }
            self.steps.push_back(verdict);
        }
    }

    /// Starts new containers, and the kept ones that are stopped.
    pub(super) fn create(&mut self, creation: Creation) {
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

    fn awaiting(&self, container: &ComposeContainer, goal: Goal) -> Action {
        let mut criteria = ReadinessCriteria { goal, ..self.terms.criteria.clone() };
        if goal != Goal::Serving {
            criteria.excuse = Excuse::Never;
        }
        criteria.is_backend &= container.is_backend();
        criteria.may_write |= container.anonymous_volume().is_some();
        Action::Await(container.clone().into(), criteria)
    }

    fn awaited(&mut self, container: ComposeContainer, criteria: &ReadinessCriteria, progress: &Progress) {
        match progress {
            Progress::Serves | Progress::Completed if criteria.goal != Goal::Serving => {}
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

    fn open(&mut self) {
        if !self.failed.is_empty() || !self.slow.is_empty() {
            self.take_back();
        } else if self.terms.first_goal != Some(Goal::Listening) {
            self.is_joinable |= !self.new.is_empty() || !self.plan.kept.is_empty();
        } else if !self.new.is_empty() {
            self.first(vec![Action::Release]);
        }
    }

    fn judge(&mut self) {
        if self.failed.is_empty() && self.slow.is_empty() {
            let serving = std::mem::take(&mut self.serving);
            self.admitted.extend(serving.iter().cloned());
            self.first(serving.into_iter().map(|container| Action::Admit(container.into())).collect());
            if !self.new.is_empty() {
                self.first(vec![Action::Release]);
            }
            self.known.extend(self.new.drain(..).map(|container| container.id));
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
            self.gone.retain(|id| survivors.iter().all(|it| it.id != *id));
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
            // A former image may damage what a newer one has written.
            let is_upgrade = |new: &&ComposeContainer| {
                new.status() != "created"
                    && new.image_fingerprint() != former.image_fingerprint()
                    && former.data_shared_with(new).next().is_some()
            };
            let former = Box::new(former.clone());
            match self.new.iter().chain(&self.failed).find(is_upgrade) {
                Some(new) => self.first(vec![Action::AskWrites { former, new: new.clone().into() }]),
                None => self.restore(former),
            }
        }
    }

    fn restore(&mut self, former: Box<ComposeContainer>) {
        let awaited = match self.terms.first_goal {
            // The containers that may have served its ports join it later.
            Some(Goal::Running | Goal::Healthy) => Awaited::AnyPort,
            _ => Awaited::after(&self.terms.listened, &[].into(), &former.exposed()),
        };
        self.is_restoring = true;
        self.first(vec![Action::Restore { former, count: self.stopped.len(), awaited }]);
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
