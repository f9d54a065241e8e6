//! The decisions of the node that has the address.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason, NodeId};

use super::{Election, GRACE, Situation};
use crate::cluster::facts::{Claim, Obstacle};

/// How long a holder that was silenced by another announcement waits for the claim behind it.
const SILENCE: Duration = Duration::from_secs(3);
/// The wait in place of [`SILENCE`] for a holder whose own claim is younger than that. The former holder may not have heard of the
/// claim yet.
const INTERRUPTION: Duration = Duration::from_millis(200);

impl Election {
    pub(super) fn hold(&mut self, situation: &Situation<'_>) {
        self.announces = self.goes_on(situation);
        // Fitter nodes that can take the address themselves come first.
        let heir = self.older_heir(situation);
        if self.is_uneven_for(2 * GRACE, heir.is_some(), situation.now)
            && let Some(heir) = heir
        {
            self.claim_for(heir, MoveReason::HandedOver, situation);
        }
    }

    /// Whether the holder announces. It goes on until another node has claimed, so a handover leaves no gap.
    fn goes_on(&mut self, situation: &Situation<'_>) -> bool {
        let Situation { fitness, announce, now, .. } = *situation;
        if announce != Announcement::Arp {
            // Without half of the witnesses, another node may have claimed, and the two would undo each other's work.
            let is_backed = situation.blocks_other_quorums();
            return fitness.obstacle != Some(Obstacle::NoHook)
                && if situation.is_settled { is_backed } else { self.announces };
        }
        if self.announces && !situation.is_silenced {
            return true;
        }
        if self.announces {
            self.seen.silenced_at = Some(now);
        }
        if self.seen.silenced_at.is_some_and(|at| !self.has_come(at + self.silence_from(at), now)) {
            return false;
        }
        let is_last_resort = || situation.able_others().next().is_none();
        let may = situation.is_settled && fitness.obstacle.is_none_or(|it| it.is_mild() && is_last_resort());
        self.needs_probe = may && !situation.has_quorum();
        may && (!self.needs_probe || situation.is_free_on_lan)
    }

    fn silence_from(&self, start: Duration) -> Duration {
        if self.seen.claimed_at.is_some_and(|at| start < at + SILENCE) { INTERRUPTION } else { SILENCE }
    }

    /// Whether a late announcement of the former holder has just silenced this one.
    pub(super) fn is_interrupted(&self, now: Duration) -> bool {
        self.seen
            .silenced_at
            .is_some_and(|at| self.silence_from(at) == INTERRUPTION && now < at + INTERRUPTION)
    }

    /// Whether this holder keeps the address from a less fit node that has claimed it, as one may that was cut off.
    pub(super) fn outbids(&self, claim: Claim, situation: &Situation<'_>) -> bool {
        let Situation { me, circle, fitness, announce, is_settled, .. } = *situation;
        let serves = self.is_holder(me) && (self.announces || self.seen.silenced_at.is_some());
        let is_backed = circle.half(|witness| situation.is_backed_by(witness));
        let Some(rival) = circle.without(me).find(|it| it.node.id == claim.holder) else { return false };
        // A node that has started while it was cut off may be on another LAN.
        let may_be_astray =
            claim.reason != MoveReason::HandedOver && rival.self_test().is_some_and(|it| it.guesses_lan);
        let is_fitter = fitness.exceeds(&rival.fitness) || may_be_astray && fitness.is_fit();
        announce == Announcement::Arp && is_settled && serves && is_backed && is_fitter
    }

    /// A node of 0.2.0 to which the address should move. Such a node takes it by itself only from a holder with an obstacle.
    fn older_heir(&self, situation: &Situation<'_>) -> Option<NodeId> {
        if !situation.is_settled || !situation.fitness.is_fit() {
            return None;
        }
        let is_unrouted = self.hook.report().needs_help && !self.hook.leads_here();
        let mut older = situation.able_others().filter(|it| it.is_older() && it.hook().failures == 0);
        older.find(|it| is_unrouted || it.fitness.exceeds(situation.fitness)).map(|it| it.node.id)
    }
}
