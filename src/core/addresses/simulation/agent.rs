//! The agent of one node.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::addresses::eligibility::of_self_test;
use crate::addresses::{
    Election, ElectionContext, HookVerb, LanInput, LanTest, Neighbour, NodeFitness, TestResult,
};
use crate::cluster::facts::{Advertisement, Card, Claim, Ineligibility};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Agent {
    election: Election,
    lan_test: LanTest,
}

/// What an agent finds on its NIC.
pub(super) struct OnLan<'a> {
    pub(super) card: Card,
    pub(super) answers: &'a BTreeMap<Neighbour, TestResult>,
}

impl Agent {
    /// `is_routed` is for a node that has stored its own claim to an address with a hook.
    pub(super) fn start(claim: Option<Claim>, announces: bool, is_routed: bool) -> Self {
        let mut election = Election::resume(claim, announces);
        if is_routed {
            election.presume_routed();
        }
        Self { election, lan_test: LanTest::default() }
    }

    pub(super) const fn claim(&self) -> Option<Claim> {
        self.election.claim()
    }

    pub(super) const fn announces(&self) -> bool {
        self.election.announces()
    }

    pub(super) const fn needs_probe(&self) -> bool {
        self.election.needs_probe()
    }

    /// Whether it has asked for a step at this time.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.election.next_step().is_some_and(|at| at <= now)
            || self.lan_test.ineligibility() == Some(Ineligibility::NotReady)
    }

    pub(super) fn neighbours(&self) -> &[Neighbour] {
        self.lan_test.neighbours()
    }

    pub(super) fn hook_answered(&mut self, verb: HookVerb, answer: TestResult, now: Duration) {
        self.election.hook_answered(verb, answer, CHECK_INTERVAL, now);
    }

    /// Returns the advertisement, and the calls of the hook to start.
    pub(super) fn step(
        &mut self,
        context: &ElectionContext<'_>,
        lan: Option<&OnLan<'_>>,
    ) -> (Advertisement, Vec<HookVerb>) {
        let Self { election, lan_test } = self;
        let ElectionContext { me, peers, now, .. } = *context;
        if let Some(&OnLan { card, answers }) = lan.filter(|_| context.is_settled) {
            let holder = election.claim().map(|claim| claim.holder);
            lan_test.step(&LanInput { me, peers, holder, card, answers, now });
        }
        let of_lan = of_self_test(lan.and(lan_test.ineligibility()), election.is_holder(me));
        let fitness = NodeFitness {
            ineligibility: context.fitness.ineligibility.or(of_lan),
            ..context.fitness.clone()
        };
        let context = ElectionContext { fitness: &fitness, ..*context };
        election.step(&context);
        let mut advertisement = election.advertisement(&context);
        if let Some(test) = &mut advertisement.self_test {
            lan_test.report(lan.map(|lan| lan.card), test);
        }
        (advertisement, election.take_calls())
    }
}
