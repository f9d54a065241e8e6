//! The decisions of the node that has the address.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason};

use super::{Election, ElectionContext, GRACE, track};
use crate::cluster::facts::{Claim, Ineligibility};

/// How long a holder that was silenced by another announcement waits for the claim behind it.
const SILENCE: Duration = Duration::from_secs(3);
/// The wait in place of [`SILENCE`] for a holder whose own claim is younger than that. The former holder may not have heard of the
/// claim yet.
const INTERRUPTION: Duration = Duration::from_millis(200);

impl Election {
    pub(super) fn hold(&mut self, context: &ElectionContext<'_>) {
        self.announces = !self.is_shut_out(context) && self.keeps_announcing(context);
    }

    /// Whether the holder no longer meets the constraints, and has no handover to wait for.
    fn is_shut_out(&mut self, context: &ElectionContext<'_>) -> bool {
        let is_unmet = context.fitness.ineligibility == Some(Ineligibility::Unmet);
        let has_no_heir = is_unmet && context.is_settled && context.able_others().next().is_none();
        let since = track(&mut self.seen.no_heir_since, has_no_heir, context.now);
        is_unmet && !self.announces || since.is_some_and(|since| self.has_come(since + GRACE, context.now))
    }

    /// Whether the holder announces. It goes on until another node has claimed, so a handover leaves no gap.
    fn keeps_announcing(&mut self, context: &ElectionContext<'_>) -> bool {
        let ElectionContext { fitness, announce, now, .. } = *context;
        if announce != Announcement::Arp {
            // Without half of the witnesses, another node may have claimed, and the two would undo each other's work.
            let is_backed = context.blocks_other_quorums() || self.announces && context.misses_only_agents();
            return fitness.ineligibility != Some(Ineligibility::NoHook)
                && if context.is_settled { is_backed } else { self.announces };
        }
        if self.announces && !context.is_silenced {
            return true;
        }
        if self.announces {
            self.seen.silenced_at = Some(now);
        }
        if self.seen.silenced_at.is_some_and(|at| !self.has_come(at + self.silence_from(at), now)) {
            return false;
        }
        let is_last_resort = || context.able_others().next().is_none();
        let may =
            context.is_settled && fitness.ineligibility.is_none_or(|it| it.is_mild() && is_last_resort());
        self.needs_probe = may && !context.has_quorum();
        may && (!self.needs_probe || context.is_free_on_lan)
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
    pub(super) fn outbids(&self, claim: Claim, context: &ElectionContext<'_>) -> bool {
        let ElectionContext { me, peers, fitness, announce, is_settled, .. } = *context;
        let serves = self.is_holder(me) && (self.announces || self.seen.silenced_at.is_some());
        let is_backed = peers.half(|witness| context.is_backed_by(witness));
        let Some(claimant) = peers.without(me).find(|it| it.node.id == claim.holder) else { return false };
        // A node that has started while it was cut off may be on another LAN.
        let may_be_astray =
            claim.reason != MoveReason::HandedOver && claimant.self_test().is_some_and(|it| it.guesses_lan);
        let is_fitter = fitness.exceeds(&claimant.fitness) || may_be_astray && fitness.is_fit();
        announce == Announcement::Arp && is_settled && serves && is_backed && is_fitter
    }
}
