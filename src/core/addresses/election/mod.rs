//! Decides on one node who has a floating address.
//!
//! This is no consensus: the highest claim wins wherever it is heard, and the LAN or the provider has the last word. A node claims
//! only if it is fitter than the holder, or if a user asks for it. A holder is unfit if it is ineligible, or if it is silent to this
//! node *and* to most witnesses. So nothing moves back to an equal node.
//!
//! Replies and egress follow the claim. So with a hook, a node claims an address whose holder still answers only after the hook has
//! moved it.
//!
//! | module | content |
//! |---|---|
//! | `context` | what a node knows |
//! | `holder` | the decisions of the node that has the address |
//! | `standby` | those of the others |

mod context;
mod holder;
mod standby;

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason, NodeId};

pub use self::context::ElectionContext;
use super::fitness::TestResult;
use super::hook::{Hook, HookVerb};
use crate::cluster::facts::{Advertisement, Claim, SelfTest};

/// The time for which another node must be fitter before the address moves. Nodes notice a common fault, and its end, at different
/// times.
const GRACE: Duration = Duration::from_secs(3);

/// One node's part in the election for one address. Times count from its host's boot.
#[derive(Debug, Clone, Default)]
pub struct Election {
    claim: Option<Claim>,
    announces: bool,
    needs_probe: bool,
    next_step: Option<Duration>,
    seen: Observations,
    hook: Hook,
    /// The calls of the hook that the agent has yet to start.
    calls: Vec<HookVerb>,
    /// Whether the hook has led the address here, and no later holder is known to have moved it.
    was_last_routed: bool,
    is_in_doubt: bool,
}

/// The times and events that this node has observed since the last claim.
#[derive(Debug, Clone, Default)]
struct Observations {
    /// Since when this node could take the address, the holder's agent has been away, and the holder has been silent.
    vacant_since: Option<Duration>,
    away_since: Option<Duration>,
    silent_since: Option<Duration>,
    /// Since when the holder's facts have lacked the address, as they do just after its agent has started.
    unadvertised_since: Option<Duration>,
    /// Since when this node has been fitter than the holder or, if it announces itself, less fit than another.
    uneven_since: Option<Duration>,
    /// Since when this node has held the address against its constraints, and no other one could take it.
    no_heir_since: Option<Duration>,
    /// When this node last reached enough witnesses to confirm the holder's failure.
    last_majority: Option<Duration>,
    silenced_at: Option<Duration>,
    /// Why this node has last tried its hook.
    tried_for: Option<MoveReason>,
    holders_hook_fails: bool,
    /// When this node has made the claim, if it has.
    claimed_at: Option<Duration>,
}

impl Election {
    /// Continues with the claim that an earlier run has known. `announces` tells whether the data path still does.
    pub fn resume(claim: Option<Claim>, announces: bool) -> Self {
        Self { claim, announces, ..Self::default() }
    }

    /// Assumes that the hook still routes the address to this holder. A restart of the agent does not change that.
    pub const fn presume_routed(&mut self) {
        self.hook.presume_here();
    }

    /// The highest claim that this node knows.
    pub const fn claim(&self) -> Option<Claim> {
        self.claim
    }

    /// Whether the highest claim names `node` as the holder.
    pub fn is_holder(&self, node: NodeId) -> bool {
        self.claim.is_some_and(|claim| claim.holder == node)
    }

    /// Whether this node should announce the address.
    pub const fn announces(&self) -> bool {
        self.announces
    }

    /// Whether the next step could use [`ElectionContext::is_free_on_lan`].
    pub const fn needs_probe(&self) -> bool {
        self.needs_probe
    }

    /// Whether the address is about to move for a difference in fitness. This node's tests must then be fresh.
    pub const fn is_uneven(&self) -> bool {
        self.seen.uneven_since.is_some()
    }

    /// Whether a hook may have led the address to another node than the holder.
    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// When a step is due although nothing has changed.
    pub const fn next_step(&self) -> Option<Duration> {
        self.next_step
    }

    /// The calls of the hook to start now. Each must get its answer.
    pub fn take_calls(&mut self) -> Vec<HookVerb> {
        std::mem::take(&mut self.calls)
    }

    /// Takes the answer of a call, before the next step. `interval` is the pause between checks at rest.
    pub fn hook_answered(&mut self, verb: HookVerb, answer: TestResult, interval: Duration, now: Duration) {
        self.hook.answered(verb, answer, interval, now);
    }

    /// Returns the election's part of this node's advertisement.
    pub fn advertisement(&self, context: &ElectionContext<'_>) -> Advertisement {
        let ElectionContext { me, peers, fitness, announce, .. } = *context;
        let abilities = fitness.abilities.clone();
        let is_witness = peers.is_witness(me);
        let holder = self.claim.and_then(|claim| peers.get(claim.holder));
        let witnesses = is_witness.then(|| peers.listed.clone());
        let tells_claim = is_witness || self.is_holder(me) || self.seen.claimed_at.is_some();
        let is_routed = announce != Announcement::Hook || self.hook.leads_here();
        Advertisement {
            obstacle: fitness.ineligibility,
            claim: self.claim.filter(|_| tells_claim),
            misses_holder: is_witness && holder.is_some_and(|it| it.is_silent && it.answers == Some(false)),
            announces: self.announces && is_routed || self.is_interrupted(context.now),
            self_test: Some(SelfTest {
                abilities,
                hook: self.hook.report(),
                witnesses,
                ..SelfTest::default()
            }),
            ..Advertisement::default()
        }
    }

    /// Advances the election by one step.
    pub fn step(&mut self, context: &ElectionContext<'_>) {
        self.needs_probe = false;
        self.next_step = None;
        let is_bgp = context.announce == Announcement::Bgp;
        if is_bgp && !context.is_egress_ip {
            if context.is_settled && self.claim.is_some() {
                *self = Self::resume(None, self.announces);
            }
            self.announces = self.is_bgp_announcer(context);
            return;
        }
        if let Some(heard) = context.peers.highest_claim().filter(|heard| Some(*heard) > self.claim) {
            let stays = self.outbids(heard, context);
            self.adopt(heard, context);
            self.doubt_self_if_mute(heard.holder, context);
            if stays {
                self.make_claim(MoveReason::HandedOver, context);
            }
        }
        let is_asked = context.moved_to == Some(context.me) && !self.is_holder(context.me);
        if is_asked && context.fitness.is_fit() && context.is_settled {
            self.take(MoveReason::HandedOver, context);
        }
        if self.is_holder(context.me) {
            self.hold(context);
        } else {
            // The routers keep their ways until the first node has claimed.
            self.announces = is_bgp && self.claim.is_none() && self.is_bgp_announcer(context);
            self.stand_by(context);
        }
        if context.announce == Announcement::Hook {
            self.run_hook(context);
        }
    }

    /// Whether this node is among those that announce an address by BGP: the fit ones, unless a fitter one does.
    fn is_bgp_announcer(&mut self, context: &ElectionContext<'_>) -> bool {
        if !context.is_settled {
            return self.announces;
        }
        let is_outdone =
            context.able_others().any(|it| it.announces() && it.fitness.exceeds(context.fitness));
        let is_outdone_for_long = self.is_uneven_for(GRACE, is_outdone && self.announces, context.now);
        context.fitness.is_fit() && (!is_outdone || self.announces && !is_outdone_for_long)
    }

    /// Takes the address from a holder that may still serve it.
    fn take(&mut self, reason: MoveReason, context: &ElectionContext<'_>) {
        if context.announce == Announcement::Hook {
            self.seen.tried_for = Some(reason);
            self.hook.try_claim(context.now);
        } else {
            self.make_claim(reason, context);
        }
    }

    fn make_claim(&mut self, reason: MoveReason, context: &ElectionContext<'_>) {
        let term = self.claim.map_or(1, |claim| claim.term.saturating_add(1));
        self.adopt(Claim { term, holder: context.me, reason, since: context.unix_time }, context);
        self.seen.claimed_at = Some(context.now);
        self.announces = true;
        self.needs_probe = false;
    }

    fn adopt(&mut self, claim: Claim, ElectionContext { me, now, .. }: &ElectionContext<'_>) {
        if self.is_holder(*me) {
            self.was_last_routed = self.hook.leads_here();
        }
        self.claim = Some(claim);
        self.seen = Observations::default();
        if claim.holder == *me { self.hook.hold(*now) } else { self.hook.release(*now) }
    }

    fn run_hook(&mut self, context: &ElectionContext<'_>) {
        let ElectionContext { me, peers, now, .. } = *context;
        let is_holder = self.is_holder(me);
        if is_holder && !self.hook.is_holding() {
            self.hook.hold(now);
        }
        if self.announces || !is_holder {
            self.calls.extend(self.hook.start_calls(context.is_contested(), now));
            self.next_step = self.next_step.into_iter().chain(self.hook.next_step()).min();
        }
        let holder = self.claim.and_then(|claim| peers.get(claim.holder));
        let is_unconfirmed =
            holder.is_some_and(|it| it.is_present() && (!it.announces() || it.hook().failures > 0));
        self.is_in_doubt = is_unconfirmed || self.hook.report().is_claiming || context.is_contested();
    }

    /// Whether a difference in fitness, which `exists` now, has lasted for `span`.
    fn is_uneven_for(&mut self, span: Duration, exists: bool, now: Duration) -> bool {
        track(&mut self.seen.uneven_since, exists, now).is_some_and(|since| self.has_come(since + span, now))
    }

    /// Whether a moment has come. If not, a step is due then.
    fn has_come(&mut self, moment: Duration, now: Duration) -> bool {
        if now < moment {
            self.next_step = Some(self.next_step.map_or(moment, |next| next.min(moment)));
        }
        now >= moment
    }
}

/// Updates and returns since when something has been true.
fn track(since: &mut Option<Duration>, is_true: bool, now: Duration) -> Option<Duration> {
    *since = is_true.then(|| since.unwrap_or(now));
    *since
}
