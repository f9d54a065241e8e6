//! The decisions of a node that does not have the address.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason, NodeId};

use super::{Election, ElectionContext, GRACE, track};
use crate::addresses::peers::ElectionPeer;

/// How long a candidate waits for each better one. Those after the last rank wait as long as that.
const STAGGER: Duration = Duration::from_millis(400);
const LAST_RANK: usize = 8;
/// The time within which losing the witnesses and the holder counts as one fault: this node is likely cut off.
const SAME_FAULT: Duration = Duration::from_secs(10);
/// The number of nodes with failed hooks at which no further node tries, because the fault is the cloud's.
const MAX_FAILED_HOOKS: usize = 5;

impl Election {
    pub(super) fn stand_by(&mut self, context: &ElectionContext<'_>) {
        let ElectionContext { peers, fitness, announce, now, .. } = *context;
        let holder = self.claim.and_then(|claim| peers.get(claim.holder));
        if announce == Announcement::Hook && self.is_routed_here(holder, context) {
            self.hook.presume_here();
            return self.make_claim(self.seen.tried_for.unwrap_or(MoveReason::HandedOver), context);
        }
        let vacancy = match holder {
            Some(holder) => self.reason_to_replace(holder, context),
            None => self.reason_to_begin(context),
        };
        self.needs_probe &= fitness.is_fit() && announce == Announcement::Arp;
        let holder_serves = holder.is_some() && vacancy != Some(MoveReason::NodeFailed);
        let is_vacant = vacancy.is_some()
            && fitness.is_fit()
            && context.is_settled
            && (announce != Announcement::Hook || !holder_serves || self.may_try_hook(context));
        let Some((since, reason)) = track(&mut self.seen.vacant_since, is_vacant, now).zip(vacancy) else {
            return;
        };
        // The others may not have said yet whether they can have a new address.
        let rank = self.rank(context) + usize::from(reason == MoveReason::New);
        if !self.has_come(since + STAGGER * rank as u32, now) {
            return;
        }
        if holder_serves { self.take(reason, context) } else { self.make_claim(reason, context) }
    }

    /// Notes a new claim of a `holder` that does not answer. If most witnesses have just been there too, this node probably cannot
    /// send. It would get no answer from the LAN either, so it must not count as alone for long.
    pub(super) fn doubt_self_if_mute(&mut self, holder: NodeId, context: &ElectionContext<'_>) {
        let ElectionContext { peers, now, .. } = *context;
        if peers.get(holder).is_some_and(|holder| holder.answers == Some(false))
            && peers.most(|witness| witness.node.id != holder && witness.last.is_some())
        {
            self.seen.last_majority = Some(now);
        }
    }

    /// How many candidates come before this one: those whose hooks have not failed, then those with more abilities, and then
    /// the permanent ones, because an autoscaler destroys its workers.
    fn rank(&self, context: &ElectionContext<'_>) -> usize {
        let is_permanent = |peer: &ElectionPeer<'_>| peer.node.ephemeral.is_none();
        let is_own_permanent = context.peers.get(context.me).is_some_and(is_permanent);
        let own = (self.hook.report().failures == 0, context.fitness.abilities.len(), is_own_permanent);
        let mut is_earlier = true;
        let is_before = |peer: &&ElectionPeer<'_>| {
            is_earlier &= peer.node.id != context.me;
            let theirs = (peer.hook().failures == 0, peer.fitness.abilities.len(), is_permanent(peer));
            let competes = peer.node.id != context.me && !self.is_holder(peer.node.id) && peer.is_able();
            competes && (theirs > own || theirs == own && is_earlier)
        };
        context.peers.nodes.iter().filter(is_before).take(LAST_RANK).count()
    }

    /// Why a node should take an address that no member has, if one should.
    fn reason_to_begin(&mut self, context: &ElectionContext<'_>) -> Option<MoveReason> {
        let has_quorum = context.has_quorum();
        self.needs_probe = !has_quorum;
        let reason = if self.claim.is_some() { MoveReason::HandedOver } else { MoveReason::New };
        (has_quorum || context.is_free_on_lan).then_some(reason)
    }

    /// Why this node should replace the holder, if it should.
    fn reason_to_replace(
        &mut self,
        holder: &ElectionPeer<'_>,
        context: &ElectionContext<'_>,
    ) -> Option<MoveReason> {
        let ElectionContext { peers, fitness, now, .. } = *context;
        let could_confirm = peers.most(|witness| witness.node.id != holder.node.id && context.hears(witness));
        if could_confirm {
            self.seen.last_majority = Some(now);
        }
        // What it has said before its claim does not count.
        let is_heard = holder.advertisement().is_some_and(|it| it.claim == self.claim);
        let may_improve = is_heard && holder.is_present() && context.is_reached();
        let is_fitter = self.is_uneven_for(GRACE, may_improve && fitness.exceeds(&holder.fitness), now);
        let away_since = track(&mut self.seen.away_since, holder.advertisement().is_none(), now);
        // A returning agent has not told its fitness yet, so any node would seem to cover it. The wait begins anew.
        let away_since = track(&mut self.seen.unadvertised_since, holder.last.is_none(), now).or(away_since);
        if let Some(since) = track(&mut self.seen.silent_since, holder.answers == Some(false), now) {
            return self.has_failed(holder, since, context).then_some(MoveReason::NodeFailed);
        }
        let is_unfit = is_heard && !holder.fitness.is_fit() || !holder.is_candidate && context.has_quorum();
        if is_unfit || is_fitter || may_improve && self.may_help(holder, context) {
            return Some(MoveReason::HandedOver);
        }
        // Its data path still does all that it did.
        let is_away = self.has_come(away_since? + context.agent_timeout, now);
        (is_away && could_confirm && fitness.covers(&holder.fitness)).then_some(MoveReason::AgentAway)
    }

    /// Whether most witnesses, or else the LAN, confirm the failure of a holder that has been silent `since`.
    fn has_failed(
        &mut self,
        holder: &ElectionPeer<'_>,
        since: Duration,
        context: &ElectionContext<'_>,
    ) -> bool {
        let ElectionContext { me, peers, reaches_most, is_free_on_lan, .. } = *context;
        let is_heard =
            |witness: &ElectionPeer<'_>| witness.node.id != holder.node.id && context.hears(witness);
        let confirms =
            |witness: &ElectionPeer<'_>| witness.node.id == me || witness.confirms_failure_of(holder);
        let is_alone_for_long = self.seen.last_majority.is_none_or(|last| last + SAME_FAULT < since);
        let has_lost_witnesses = is_alone_for_long || reaches_most && holder.is_dead;
        self.needs_probe = has_lost_witnesses && peers.witnesses().filter(|it| is_heard(it)).all(confirms);
        peers.most(|witness| is_heard(witness) && confirms(witness)) || self.needs_probe && is_free_on_lan
    }

    /// Whether this node should try its hook, because the holder's fails. If the address still leads to the holder, the cloud's API
    /// may well fail for all nodes. Then a second try would only move the address when the API is back.
    fn may_help(&mut self, holder: &ElectionPeer<'_>, context: &ElectionContext<'_>) -> bool {
        holder.hook().needs_help
            && (!holder.announces() || context.fitness.covers(&holder.fitness))
            && (!holder.announces() || self.has_come(self.hook.next_help(), context.now))
    }

    /// Whether this node may run its hook now. Nodes try one after the other, and ever more rarely.
    fn may_try_hook(&mut self, context: &ElectionContext<'_>) -> bool {
        let own = self.hook.report();
        let failed = context.able_others().filter(|it| it.hook().failures > 0).count();
        !own.is_claiming
            && !context.is_contested()
            && (own.failures > 0 || failed < MAX_FAILED_HOOKS)
            && self.has_come(self.hook.next_try(), context.now)
    }

    /// Whether the address leads here: this node's hook says so, or it did before, and the new holder's hook has failed to move it.
    fn is_routed_here(&mut self, holder: Option<&ElectionPeer<'_>>, context: &ElectionContext<'_>) -> bool {
        let holder = holder.filter(|it| it.is_present() && it.last.is_some_and(|it| it.claim == self.claim));
        let fails = holder.is_some_and(|it| it.hook().failures > 0);
        if holder.is_some_and(|it| it.announces()) {
            self.was_last_routed = false;
            if self.seen.holders_hook_fails && !fails {
                self.hook.reset_failures();
            }
        }
        self.seen.holders_hook_fails = fails;
        let could_hold = context.is_settled && context.fitness.ineligibility.is_none_or(|it| it.is_mild());
        could_hold && (self.hook.has_arrived() || self.was_last_routed && fails && context.is_reached())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::fitness::NodeFitness;
    use crate::addresses::key;
    use crate::addresses::peers::ElectionPeers;
    use crate::cluster::facts::{Advertisement, Claim, View};
    use crate::fixtures::{cluster, fact, node_id};

    #[test]
    fn a_holder_that_cannot_send_leaves_the_address_to_its_successor() {
        let address = serde_json::from_str(r#"{"name": "front", "ips": ["192.0.2.50"]}"#).unwrap();
        let claim = |n: u8| {
            Some(Claim { term: n.into(), holder: node_id(n), reason: MoveReason::NodeFailed, since: 0 })
        };
        // Without a third node, only the LAN can tell.
        for (heard, holder) in [(3, 2), (2, 1)] {
            let (intent, mut view) = (cluster(3), View::default());
            for n in 1..=heard {
                let fact = view.node_view_mut(node_id(n)).fact.insert(fact(n, 1500));
                fact.advertisements
                    .insert(key(&address), Advertisement { claim: claim(2), ..Default::default() });
            }
            let mut election = Election::resume(claim(1), true);
            for second in 100..130 {
                election.step(&ElectionContext {
                    me: node_id(1),
                    peers: &ElectionPeers::of(&address, node_id(1), &intent, &view, &Default::default()),
                    announce: Announcement::Arp,
                    is_egress_ip: false,
                    fitness: &NodeFitness::default(),
                    is_settled: true,
                    reaches_most: false,
                    is_free_on_lan: true,
                    is_silenced: false,
                    moved_to: None,
                    agent_timeout: Duration::from_secs(20),
                    now: Duration::from_secs(second),
                    unix_time: 0,
                });
            }
            assert!(election.is_holder(node_id(holder)), "with the facts of {heard} nodes");
        }
    }
}
