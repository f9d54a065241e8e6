//! The election of version 0.2.0. Such nodes share clusters with today's, and a cluster of them is the control of the simulation.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason};

use crate::addresses::peers::ElectionPeer;
use crate::addresses::{ElectionContext, HookVerb, TestResult};
use crate::cluster::facts::{Advertisement, Claim, Ineligibility};

const STAGGER: Duration = Duration::from_millis(400);
const SILENCE: Duration = Duration::from_secs(3);
const SAME_FAULT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
const HOLD_OFF: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct EarlierElection {
    pub(super) claim: Option<Claim>,
    pub(super) announces: bool,
    pub(super) needs_probe: bool,
    vacant_since: Option<Duration>,
    away_since: Option<Duration>,
    silent_since: Option<Duration>,
    last_majority: Option<Duration>,
    silenced_at: Option<Duration>,
    /// The next call of the hook, unless one runs.
    next_call: Option<(Duration, HookVerb)>,
    is_routed_here: bool,
    failures: u32,
    fails_until: Duration,
}

impl EarlierElection {
    pub(super) fn resume(claim: Option<Claim>, announces: bool) -> Self {
        Self { claim, announces, next_call: Some((Duration::ZERO, HookVerb::Claim)), ..Self::default() }
    }

    /// Returns the advertisement, and the call of the hook to start.
    pub(super) fn step(&mut self, context: &ElectionContext<'_>) -> (Advertisement, Option<HookVerb>) {
        let ElectionContext { me, peers, announce, now, .. } = *context;
        let ineligibility =
            context.fitness.ineligibility.or((now < self.fails_until).then_some(Ineligibility::HookFails));
        self.needs_probe = false;
        if let Some(heard) = peers.highest_claim().filter(|heard| Some(*heard) > self.claim) {
            self.adopt(heard, self.announces);
        }
        if self.claim.is_some_and(|claim| claim.holder == me) {
            self.announces = self.holds(context, ineligibility);
        } else {
            self.announces = false;
            self.stand_by(context, ineligibility);
        }
        let uses_hook = announce == Announcement::Hook;
        let call = self.next_call.take_if(|(at, _)| uses_hook && self.announces && *at <= now);
        let announces = self.announces && (!uses_hook || self.is_routed_here);
        let advertisement = Advertisement {
            obstacle: ineligibility,
            claim: self.claim,
            announces,
            ..Advertisement::default()
        };
        (advertisement, call.map(|(_, verb)| verb))
    }

    pub(super) fn hook_answered(&mut self, verb: HookVerb, answer: TestResult, now: Duration) {
        if self.next_call.is_some() {
            return;
        }
        if verb == HookVerb::Check && answer != TestResult::Yes {
            self.next_call = Some((now, HookVerb::Claim));
            return;
        }
        self.is_routed_here = answer == TestResult::Yes;
        self.failures = if self.is_routed_here { 0 } else { self.failures + 1 };
        match self.failures {
            0 => self.fails_until = Duration::ZERO,
            3.. => self.fails_until = now + HOLD_OFF,
            _ => {}
        }
        let pause =
            if self.is_routed_here { CHECK_INTERVAL } else { Duration::from_secs(self.failures.into()) };
        self.next_call = Some((now + pause, HookVerb::Check));
    }

    fn adopt(&mut self, claim: Claim, announces: bool) {
        *self = Self { fails_until: self.fails_until, ..Self::resume(Some(claim), announces) };
    }

    fn holds(&mut self, context: &ElectionContext<'_>, ineligibility: Option<Ineligibility>) -> bool {
        let ElectionContext { me, peers, announce, now, .. } = *context;
        let is_heard = |it: &ElectionPeer<'_>| is_heard(context, it);
        if announce != Announcement::Arp {
            return if context.is_settled { peers.half(is_heard) } else { self.announces };
        }
        if self.announces && !context.is_silenced {
            return true;
        }
        if self.announces {
            self.silenced_at = Some(now);
        }
        if self.silenced_at.is_some_and(|at| now < at + SILENCE) {
            return false;
        }
        let may = context.is_settled && (ineligibility.is_none() || !peers.without(me).any(is_able));
        self.needs_probe = may && !peers.most(is_heard);
        may && (!self.needs_probe || context.is_free_on_lan)
    }

    fn stand_by(&mut self, context: &ElectionContext<'_>, ineligibility: Option<Ineligibility>) {
        let ElectionContext { me, peers, now, .. } = *context;
        let vacancy = self.vacancy(context).filter(|_| ineligibility.is_none() && context.is_settled);
        self.needs_probe &= ineligibility.is_none();
        let Some(reason) = vacancy else {
            self.vacant_since = None;
            return;
        };
        let holder = self.claim.map(|claim| claim.holder);
        let before = peers.nodes.iter().take_while(|it| it.node.id != me);
        let better = before.filter(|it| is_able(it) && Some(it.node.id) != holder).count();
        let place = better + usize::from(reason == MoveReason::New);
        if now >= *self.vacant_since.get_or_insert(now) + STAGGER * place as u32 {
            let term = self.claim.map_or(1, |claim| claim.term + 1);
            self.adopt(Claim { term, holder: me, reason, since: 0 }, true);
        }
    }

    fn vacancy(&mut self, context: &ElectionContext<'_>) -> Option<MoveReason> {
        let ElectionContext { me, peers, now, .. } = *context;
        let Some(holder) = self.claim.and_then(|claim| peers.get(claim.holder)) else {
            self.needs_probe = !peers.most(|it| is_heard(context, it));
            return (!self.needs_probe || context.is_free_on_lan).then_some(MoveReason::New);
        };
        let is_other = |it: &ElectionPeer<'_>| is_heard(context, it) && it.node.id != holder.node.id;
        if peers.most(is_other) {
            self.last_majority = Some(now);
        }
        let keep_if = |since: Option<Duration>, holds: bool| holds.then(|| since.unwrap_or(now));
        self.away_since = keep_if(self.away_since, holder.advertisement().is_none());
        self.silent_since = keep_if(self.silent_since, holder.answers == Some(false));
        if let Some(since) = self.silent_since {
            let confirms = |it: &ElectionPeer<'_>| it.node.id == me || it.misses.contains(&holder.node.id);
            let is_alone_for_long = self.last_majority.is_none_or(|last| last + SAME_FAULT < since);
            self.needs_probe = is_alone_for_long && peers.witnesses().filter(|it| is_other(it)).all(confirms);
            let is_confirmed = peers.most(|it| is_other(it) && confirms(it));
            return (is_confirmed || self.needs_probe && context.is_free_on_lan)
                .then_some(MoveReason::NodeFailed);
        }
        if holder.advertisement().is_some_and(|it| it.obstacle.is_some() && it.claim == self.claim) {
            return Some(MoveReason::HandedOver);
        }
        let is_away = now >= self.away_since? + context.agent_timeout;
        (is_away && peers.most(is_other)).then_some(MoveReason::AgentAway)
    }
}

fn is_heard(context: &ElectionContext<'_>, it: &ElectionPeer<'_>) -> bool {
    it.node.id == context.me || it.is_present()
}

fn is_able(it: &ElectionPeer<'_>) -> bool {
    it.is_present() && it.advertisement().is_some_and(|it| it.obstacle.is_none())
}
