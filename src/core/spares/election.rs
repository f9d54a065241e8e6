//! Decides on one node whether its spare of one service runs.
//!
//! This is no consensus. A spare starts only for a home that is known to be away, and stops only if enough other containers are
//! known to serve. So doubt changes nothing, and two spares that have started at once end as one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::{Endpoint, NodeId};

use super::Assignment;
use super::roster::{Roster, is_stopping};
use crate::backoff::Backoff;
use crate::cluster::facts::{MAX_UNREACHED, Presence, Reporters, SpareState, View};
use crate::cluster::intent::Intent;
use crate::cluster::reachability::Liveness;
use crate::cluster::witnesses;
use crate::services::status::BackendStatus;

/// How long a node must have reached most others before a spare starts, and enough containers must have served before it stops. After a
/// boot or a partition, a node hears of the others one by one.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// How long a spare waits for each spare before it, whose node may see things otherwise.
const TURN: Duration = Duration::from_secs(5);

/// A spare that has not served for so long is late.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a spare's connections get to end, before it is stopped.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The pause after a failure. It begins anew once the spare has run for the longest pause.
const RETRY: Backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(120) };

/// What a node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// This node.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The facts that it has, with its own.
    pub view: &'a View,
    /// Whether the data paths of the others answer it.
    pub liveness: &'a BTreeMap<NodeId, Liveness>,
    /// Whether it has had the time to hear of all nodes.
    pub is_settled: bool,
    /// The time since the host's boot.
    pub now: Duration,
}

/// What Docker says about the spare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    /// Docker does not answer.
    Unknown,
    /// It does not exist.
    Missing,
    /// It does not run.
    Stopped,
    /// It runs, or Docker has yet to answer a request to start or stop it.
    Running,
}

/// What to do with the spare. An action is repeated until it shows its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Start the container.
    Start,
    /// Mark its endpoints as [stopping](is_stopping), so that new clients go to other containers.
    Drain,
    /// Stop the container.
    Stop,
}

/// One node's part in the election for one service. Nothing of it is stored: a new agent goes on from what Docker says.
#[derive(Debug, Clone, Default)]
pub struct Election {
    phase: Phase,
    state: SpareState,
    /// The homes that have been away, and whose containers have not all served since.
    awaited: BTreeSet<NodeId>,
    /// Since when this node has reached most others, a place has been vacant, and the spare has been unnecessary.
    majority_since: Option<Duration>,
    vacant_since: Option<Duration>,
    surplus_since: Option<Duration>,
    backoff: Duration,
    retry_at: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    #[default]
    Idle,
    Up {
        since: Duration,
        /// When it has last served, or else started.
        served_at: Duration,
    },
    Draining {
        since: Duration,
    },
}

impl Election {
    /// What this node tells the others.
    pub const fn state(&self) -> SpareState {
        self.state
    }

    /// Decides anew for `PROJECT/SERVICE`.
    pub fn step(&mut self, situation: &Situation<'_>, service: &str, container: Container) -> Option<Action> {
        let Situation { me, intent, view, now, .. } = *situation;
        let roster = Roster { intent, view, service };
        let assignment = roster.assignment(me).unwrap_or_default();
        let has_majority = lasts(&mut self.majority_since, situation.reaches_most(), SETTLE_TIME, now);
        let short = assignment.wanted().filter(|(home, count)| roster.serving(*home) < *count);
        // An earlier agent has started the spare, and has known for which home.
        let resumes = container == Container::Running && matches!(self.phase, Phase::Idle);
        let is_awaited = |&(home, count): &(NodeId, usize)| {
            let is_away = situation.is_away(roster, home) || roster.has_lost_containers(home, count);
            resumes || self.awaited.contains(&home) || has_majority && is_away
        };
        self.awaited = short.filter(is_awaited).map(|(home, _)| home).collect();
        match container {
            Container::Unknown => self.state = SpareState::Unknown,
            Container::Missing => (self.phase, self.state) = (Phase::Idle, SpareState::Missing),
            Container::Stopped => return self.stand_by(situation, roster, &assignment, has_majority),
            Container::Running => return self.stand_in(situation, roster, &assignment),
        }
        None
    }

    fn stand_by(
        &mut self,
        situation: &Situation<'_>,
        roster: Roster<'_>,
        assignment: &Assignment,
        has_majority: bool,
    ) -> Option<Action> {
        let Situation { me, now, .. } = *situation;
        if let Phase::Up { since, .. } = std::mem::take(&mut self.phase) {
            self.backoff = if now < since + RETRY.max { RETRY.after(self.backoff) } else { RETRY.min };
            self.retry_at = now + self.backoff;
        }
        self.surplus_since = None;
        self.state = if now < self.retry_at { SpareState::Failed } else { SpareState::Ready };
        if self.awaited.is_empty() {
            self.vacant_since = None;
            return None;
        }
        let awaited = assignment.wanted().filter(|(home, _)| self.awaited.contains(home));
        let missing: usize = awaited.map(|(home, count)| count - roster.serving(home)).sum();
        let others =
            Vec::from_iter(roster.spares().filter(|it| *it != me && !situation.is_away(roster, *it)));
        let is = |node: NodeId, state| roster.view.is_attended(node) && roster.state(node) == Some(state);
        // A node that has just fallen silent keeps its place until it is lost.
        let stands_in = |node: NodeId| {
            roster.serving(node) > 0
                || roster.state(node) == Some(SpareState::Serving)
                || is(node, SpareState::Starting)
        };
        // A deployment may have brought the service to this node.
        let filled = others.iter().filter(|it| stands_in(**it)).count() + roster.serving(me);
        let vacancies = missing.saturating_sub(filled);
        let ahead = others.iter().filter(|it| **it < me && is(**it, SpareState::Ready)).count();
        let wait = TURN * u32::try_from((ahead + 1).saturating_sub(vacancies)).unwrap_or(u32::MAX);
        let is_able = has_majority && self.state == SpareState::Ready && !roster.leaves(me);
        lasts(&mut self.vacant_since, is_able && vacancies > 0, wait, now).then(|| {
            self.phase = Phase::Up { since: now, served_at: now };
            self.state = SpareState::Starting;
            self.vacant_since = None;
            Action::Start
        })
    }

    fn stand_in(
        &mut self,
        situation: &Situation<'_>,
        roster: Roster<'_>,
        assignment: &Assignment,
    ) -> Option<Action> {
        let Situation { me, intent, view, is_settled, now, .. } = *situation;
        if matches!(self.phase, Phase::Idle) {
            // An earlier agent may have begun to drain it.
            self.phase = match roster.endpoints(me).any(is_stopping) {
                true => Phase::Draining { since: now },
                false => Phase::Up { since: now, served_at: now },
            };
        }
        if let Phase::Up { served_at, .. } = &mut self.phase {
            let is_fit = |it: &Endpoint| BackendStatus::announced(intent, view, me, it).works();
            self.state = if roster.endpoints(me).any(is_fit) {
                *served_at = now;
                SpareState::Serving
            } else if now < *served_at + START_TIMEOUT {
                SpareState::Starting
            } else {
                SpareState::Late
            };
            let is_surplus = is_settled && is_surplus(roster, assignment, me);
            if !lasts(&mut self.surplus_since, is_surplus, SETTLE_TIME, now) {
                return None;
            }
            self.phase = Phase::Draining { since: now };
            self.backoff = Duration::ZERO;
        }
        self.state = SpareState::Draining;
        match self.phase {
            Phase::Draining { since } if now >= since + DRAIN_TIME => Some(Action::Stop),
            _ => (!roster.endpoints(me).all(is_stopping)).then_some(Action::Drain),
        }
    }
}

/// Whether enough containers are known to serve without the spare of `me`. Of two spares that serve, the first one stays.
fn is_surplus(roster: Roster<'_>, assignment: &Assignment, me: NodeId) -> bool {
    let known = |node: NodeId| if roster.view.is_attended(node) { roster.serving(node) } else { 0 };
    let missing: usize = assignment.wanted().map(|(home, count)| count.saturating_sub(known(home))).sum();
    let yields_to = |other: &NodeId| *other < me || *other != me && roster.serving(me) == 0;
    roster.spares().filter(yields_to).filter(|other| known(*other) > 0).count() >= missing
}

impl Situation<'_> {
    fn reaches_most(&self) -> bool {
        self.is_settled && witnesses::reaches_most(self.me, self.intent, self.liveness)
    }

    fn is_away(&self, roster: Roster<'_>, node: NodeId) -> bool {
        roster.leaves(node) || self.is_lost(node)
    }

    /// Whether a data path is lost to this node, and to the others too. They stop naming a node once gossip takes it for dead.
    fn is_lost(&self, node: NodeId) -> bool {
        if self.liveness.get(&node) != Some(&Liveness::Lost) {
            return false;
        }
        if self.view.node(node).is_none() {
            return true;
        }
        let others = self.view.nodes().filter(|(it, _)| *it != self.me && self.view.is_attended(*it));
        let (missing, rest): (Vec<_>, Vec<_>) =
            others.partition(|(_, fact)| fact.unreached.contains_key(&node));
        // A full list says nothing about the nodes that it lacks.
        let reaching = rest.iter().filter(|(_, fact)| fact.unreached.len() < MAX_UNREACHED).count();
        let is_reported = Reporters::new(self.view).miss(node);
        self.view.presence(node) == Presence::Lost && (missing.len() >= reaching || is_reported)
    }
}

/// Notes since when something has been true, and returns whether that has lasted for `span`.
fn lasts(since: &mut Option<Duration>, is_true: bool, span: Duration, now: Duration) -> bool {
    *since = is_true.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now >= since + span)
}
