//! Keeps a sick member from taking sound ones out, after the idea of Lifeguard (Dadgar et al., 2017).
//!
//! - A node whose probes nobody answers doubts itself. It counts the others as down for its own use, and tells nobody.
//! - A verdict that comes without a suspicion before it may be left over from a partition. The node asks the member itself.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use foca::{Member, State};
use overlay_api::model::NodeId;

use super::{Node, Timer};
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::membership::SUSPECT_TO_DOWN;

/// The time without an answer after which a node asks the member that it has heard last. Its probes may just have met dead ones.
const SELF_TEST_AFTER: Duration = Duration::from_secs(1);
/// The time without an answer after which a node doubts its own verdicts.
const DOUBT_AFTER: Duration = Duration::from_millis(2500);

/// How often, and at which interval, a member is asked before another node's verdict on it counts.
const CHECKS: u8 = 4;
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// What a node knows about its own health, and the verdicts that are not shared.
#[derive(Default)]
pub(super) struct Verdicts {
    /// When each member has last answered a request of this node, and when any has.
    answered_at: BTreeMap<NodeId, Duration>,
    last_answer: Duration,
    /// When this node has last stopped doubting itself.
    healthy_since: Duration,
    /// The members on which another node's verdict is being checked, and since when.
    checked: BTreeMap<NodeId, Duration>,
}

impl Verdicts {
    pub(super) fn retain(&mut self, is_listed: impl Fn(&NodeId) -> bool) {
        self.answered_at.retain(|node, _| is_listed(node));
    }
}

impl Node {
    /// Notes that a member has answered, so packets pass in both directions.
    pub(super) fn answered(&mut self, node: NodeId, now: Duration) {
        if !self.intent.contains_key(&node) {
            return;
        }
        self.verdicts.answered_at.insert(node, now);
        self.drain_membership(now);
        if !self.up.contains_key(&node)
            && let Some(member) = self.membership.active(node)
        {
            self.member_up(&member.id().clone(), now);
        }
        if now > std::mem::replace(&mut self.verdicts.last_answer, now) + DOUBT_AFTER {
            self.verdicts.healthy_since = now;
            self.membership.suspects().into_iter().for_each(|suspect| self.ping(suspect));
        }
    }

    /// Passes a timer to the SWIM library, unless it would spread a verdict that this node cannot vouch for.
    pub(super) fn swim_timer(&mut self, timer: foca::Timer<MemberIdentity>, now: Duration) {
        let Verdicts { last_answer, healthy_since, .. } = self.verdicts;
        match &timer {
            foca::Timer::ProbeRandomMember(_) if now > last_answer + SELF_TEST_AFTER => {
                let heard = self.heard_at.iter().filter(|(node, _)| self.up.contains_key(node));
                if let Some((node, _)) = heard.max_by_key(|(_, at)| **at) {
                    self.ping(*node);
                }
            }
            foca::Timer::ChangeSuspectToDown { member_id, incarnation, .. }
                if self.intent.contains_key(&member_id.node()) =>
            {
                let (node, suspected_at) = (member_id.node(), now.saturating_sub(SUSPECT_TO_DOWN));
                // The library would tell a member that it is down even after it has refuted the suspicion.
                let stands = |it: &Member<_>| it.id() == member_id && it.incarnation() == *incarnation;
                if !self.membership.active(node).is_some_and(stands) || self.has_answered(node, suspected_at)
                {
                    return;
                }
                if now > last_answer + DOUBT_AFTER || healthy_since > suspected_at {
                    return self.member_down(member_id, now);
                }
            }
            _ => {}
        }
        self.membership.timer(timer);
    }

    /// Takes another node's verdict on a member that is active here.
    pub(super) fn verdict_arrived(&mut self, verdict: Member<MemberIdentity>, spread: bool, now: Duration) {
        let node = verdict.id().node();
        let is_expected = spread
            && self.membership.active(node).is_some_and(|known| known.state() == State::Suspect)
            && self.heard_at(node).is_none_or(|at| now >= at + SUSPECT_TO_DOWN);
        if is_expected || !self.intent.contains_key(&node) {
            self.membership.apply(vec![verdict], spread);
        } else if let Entry::Vacant(unchecked) = self.verdicts.checked.entry(node) {
            unchecked.insert(now);
            self.check_verdict(verdict, spread, CHECKS, now);
        }
    }

    /// Asks the member again, or decides.
    pub(super) fn check_verdict(
        &mut self,
        verdict: Member<MemberIdentity>,
        spread: bool,
        left: u8,
        now: Duration,
    ) {
        let node = verdict.id().node();
        let Some(since) =
            self.verdicts.checked.remove(&node).filter(|since| !self.has_answered(node, *since))
        else {
            return;
        };
        if left == 0 {
            return self.membership.apply(vec![verdict], spread);
        }
        self.verdicts.checked.insert(node, since);
        self.ping(node);
        self.timers.set(now + CHECK_INTERVAL, Timer::CheckVerdict { verdict, spread, left: left - 1 });
    }

    fn has_answered(&self, node: NodeId, since: Duration) -> bool {
        self.verdicts.answered_at.get(&node).is_some_and(|at| *at > since)
    }
}
