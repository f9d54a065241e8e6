//! Decides on one node who has a floating address.
//!
//! This is no consensus: the highest claim wins wherever it is heard, and the LAN or the provider has the last word. A node claims
//! only if the holder hands over, if its agent stays away, or if it is silent to this node *and* to most witnesses. Nothing moves back.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason, NodeId};

use super::circle::{Circle, Fellow};
use crate::cluster::facts::{Claim, Obstacle};

/// How long a candidate waits for each better one. Those after the last place wait as long as that.
const STAGGER: Duration = Duration::from_millis(400);
const LAST_PLACE: usize = 8;
/// How long a holder that was silenced by another announcement waits for the claim behind it.
const SILENCE: Duration = Duration::from_secs(3);
/// A node that loses the witnesses and the holder within this time is more likely cut off than the last one alive.
const SAME_FAULT: Duration = Duration::from_secs(10);

/// One node's part in the election for one address. Times count from its host's boot.
#[derive(Debug, Clone, Default)]
pub struct Election {
    claim: Option<Claim>,
    announces: bool,
    needs_probe: bool,
    next_step: Option<Duration>,
    /// Since when the address has been vacant, the holder's agent has been away, and the holder has been silent.
    vacant_since: Option<Duration>,
    away_since: Option<Duration>,
    silent_since: Option<Duration>,
    /// When this node last reached enough witnesses to confirm the holder's failure.
    last_majority: Option<Duration>,
    silenced_at: Option<Duration>,
}

/// What a node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// This node.
    pub me: NodeId,
    /// The nodes.
    pub circle: &'a Circle,
    /// How the address is announced.
    pub announce: Announcement,
    /// Whether containers leave from it. Their replies must come to one node, also with BGP.
    pub is_exit: bool,
    /// Why this node should not have it.
    pub obstacle: Option<Obstacle>,
    /// Whether this node has had the time to hear of all others.
    pub is_settled: bool,
    /// Whether the router has just answered on the LAN, and nobody has answered for the address.
    pub is_free_on_lan: bool,
    /// Whether the data path has stopped answering for the address, because another machine has announced it.
    pub is_silenced: bool,
    /// How long a holder's agent may be away.
    pub patience: Duration,
    /// The time since the host's boot, and in seconds since the Unix epoch.
    pub now: (Duration, u64),
}

impl Election {
    /// Continues with the claim that an earlier run has known. `announces` tells whether the data path still does.
    pub fn resume(claim: Option<Claim>, announces: bool) -> Self {
        Self { claim, announces, ..Self::default() }
    }

    /// The highest claim that this node knows.
    pub const fn claim(&self) -> Option<Claim> {
        self.claim
    }

    /// Whether this node should announce the address.
    pub const fn announces(&self) -> bool {
        self.announces
    }

    /// Whether the next step could use [`Situation::is_free_on_lan`].
    pub const fn needs_probe(&self) -> bool {
        self.needs_probe
    }

    /// When a step is due although nothing has changed.
    pub const fn next_step(&self) -> Option<Duration> {
        self.next_step
    }

    /// Decides anew.
    pub fn step(&mut self, situation: &Situation<'_>) {
        (self.needs_probe, self.next_step) = (false, None);
        let is_bgp = situation.announce == Announcement::Bgp;
        let as_one_of_all = if situation.is_settled { situation.obstacle.is_none() } else { self.announces };
        if is_bgp && !situation.is_exit {
            *self = Self::resume(self.claim.filter(|_| !situation.is_settled), as_one_of_all);
            return;
        }
        if let Some(heard) = situation.circle.highest_claim().filter(|heard| Some(*heard) > self.claim) {
            self.adopt(heard);
        }
        if self.claim.is_some_and(|claim| claim.holder == situation.me) {
            self.announces = self.holds(situation);
        } else {
            // The routers keep their ways until the first node has claimed.
            self.announces = is_bgp && self.claim.is_none() && as_one_of_all;
            self.stand_by(situation);
        }
    }

    fn adopt(&mut self, claim: Claim) {
        *self = Self::resume(Some(claim), self.announces);
    }

    /// Whether the holder announces. It goes on until another node has claimed, so a handover leaves no gap.
    fn holds(&mut self, situation: &Situation<'_>) -> bool {
        let Situation { me, circle, obstacle, announce, now: (now, _), .. } = *situation;
        let present = 2 * situation.present_witnesses().count();
        if announce != Announcement::Arp {
            // Without half of the witnesses, another node may have claimed, and the two would undo each other's work.
            let is_backed = present >= circle.witnesses().len();
            return obstacle != Some(Obstacle::NoHook)
                && if situation.is_settled { is_backed } else { self.announces };
        }
        if self.announces && !situation.is_silenced {
            return true;
        }
        if std::mem::take(&mut self.announces) {
            self.silenced_at = Some(now);
        }
        if let Some(end) = self.silenced_at.map(|at| at + SILENCE).filter(|end| now < *end) {
            self.next_step = Some(end);
            return false;
        }
        let is_last_resort = || !circle.0.iter().any(|it| it.node != me && it.is_able());
        let may = situation.is_settled && obstacle.is_none_or(|it| it.is_mild() && is_last_resort());
        self.needs_probe = may && present <= circle.witnesses().len();
        may && (!self.needs_probe || situation.is_free_on_lan)
    }

    fn stand_by(&mut self, situation: &Situation<'_>) {
        let Situation { me, circle, obstacle, now: (now, unix), .. } = *situation;
        let vacancy = self.vacancy(situation).filter(|_| obstacle.is_none() && situation.is_settled);
        self.needs_probe &= obstacle.is_none() && situation.announce == Announcement::Arp;
        let Some(reason) = vacancy else {
            self.vacant_since = None;
            return;
        };
        let holder = self.claim.map(|claim| claim.holder);
        let better = circle
            .0
            .iter()
            .take_while(|it| it.node != me)
            .filter(|it| it.is_able() && Some(it.node) != holder);
        // The others may not have said yet whether they can have a new address.
        let place = better.count().min(LAST_PLACE) + usize::from(reason == MoveReason::New);
        let turn = *self.vacant_since.get_or_insert(now) + STAGGER * place as u32;
        if now < turn {
            self.next_step = Some(turn);
            return;
        }
        let term = self.claim.map_or(1, |claim| claim.term.saturating_add(1));
        *self = Self::resume(Some(Claim { term, holder: me, reason, since: unix }), true);
    }

    /// Why another node should have the address, if one should.
    fn vacancy(&mut self, situation: &Situation<'_>) -> Option<MoveReason> {
        let (now, witnesses) = (situation.now.0, situation.circle.witnesses().len());
        let is_majority = |count: usize| 2 * count > witnesses;
        let has_quorum = is_majority(situation.present_witnesses().count());
        let Some((claim, holder)) =
            self.claim.and_then(|claim| Some((claim, situation.circle.get(claim.holder)?)))
        else {
            self.needs_probe = !has_quorum;
            let reason = if self.claim.is_some() { MoveReason::HandedOver } else { MoveReason::New };
            return (has_quorum || situation.is_free_on_lan).then_some(reason);
        };
        let others = || situation.present_witnesses().filter(|it| it.node != holder.node);
        if is_majority(others().count()) {
            self.last_majority = Some(now);
        }
        let keep_if = |since: Option<Duration>, holds: bool| holds.then(|| since.unwrap_or(now));
        self.away_since = keep_if(self.away_since, holder.stance.is_none());
        self.silent_since = keep_if(self.silent_since, holder.answers == Some(false));

        // What it has said before its claim does not count.
        let gives_up = holder.stance.is_some_and(|it| it.obstacle.is_some() && it.claim == Some(claim));
        if let Some(since) = self.silent_since {
            let confirms = |it: &&Fellow| it.node == situation.me || it.misses.contains(&holder.node);
            let is_alone_for_long = self.last_majority.is_none_or(|last| last + SAME_FAULT < since);
            self.needs_probe = is_alone_for_long && others().all(|it| confirms(&it));
            let is_confirmed = is_majority(others().filter(confirms).count());
            return (is_confirmed || self.needs_probe && situation.is_free_on_lan)
                .then_some(MoveReason::NodeFailed);
        }
        if gives_up || !holder.is_candidate && has_quorum {
            return Some(MoveReason::HandedOver);
        }
        let end = self.away_since? + situation.patience;
        self.next_step = Some(end).filter(|end| now < *end);
        (now >= end && is_majority(others().count())).then_some(MoveReason::AgentAway)
    }
}

impl Situation<'_> {
    fn present_witnesses(&self) -> impl Iterator<Item = &Fellow> {
        self.circle.witnesses().iter().filter(|it| it.node == self.me || it.is_present())
    }
}
