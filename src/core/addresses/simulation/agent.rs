//! The agent of one node, of this version or of 0.2.0.

use std::collections::BTreeMap;
use std::time::Duration;

use super::earlier::EarlierElection;
use crate::addresses::eligibility::of_self_test;
use crate::addresses::{
    Election, ElectionContext, HookVerb, LanInput, LanTest, Neighbour, NodeFitness, TestResult,
};
use crate::cluster::facts::{Advertisement, Card, Claim, Ineligibility};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) enum Agent {
    Current(Box<Election>, LanTest),
    Earlier(Box<EarlierElection>),
}

/// What an agent finds on its NIC.
pub(super) struct OnLan<'a> {
    pub(super) card: Card,
    pub(super) answers: &'a BTreeMap<Neighbour, TestResult>,
}

impl Agent {
    /// `is_routed` is for a node that has stored its own claim to an address with a hook.
    pub(super) fn start(is_older: bool, claim: Option<Claim>, announces: bool, is_routed: bool) -> Self {
        if is_older {
            return Self::Earlier(EarlierElection::resume(claim, announces).into());
        }
        let mut election = Election::resume(claim, announces);
        if is_routed {
            election.presume_routed();
        }
        Self::Current(election.into(), LanTest::default())
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        match self {
            Self::Current(election, _) => election.claim(),
            Self::Earlier(election) => election.claim,
        }
    }

    pub(super) fn announces(&self) -> bool {
        match self {
            Self::Current(election, _) => election.announces(),
            Self::Earlier(election) => election.announces,
        }
    }

    pub(super) fn needs_probe(&self) -> bool {
        match self {
            Self::Current(election, _) => election.needs_probe(),
            Self::Earlier(election) => election.needs_probe,
        }
    }

    /// Whether it has asked for a step at this time.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        match self {
            Self::Current(election, lan_test) => {
                election.next_step().is_some_and(|at| at <= now)
                    || lan_test.ineligibility() == Some(Ineligibility::NotReady)
            }
            Self::Earlier(_) => true,
        }
    }

    pub(super) fn neighbours(&self) -> &[Neighbour] {
        match self {
            Self::Current(_, lan_test) => lan_test.neighbours(),
            Self::Earlier(_) => &[],
        }
    }

    pub(super) fn hook_answered(&mut self, verb: HookVerb, answer: TestResult, now: Duration) {
        match self {
            Self::Current(election, _) => election.hook_answered(verb, answer, CHECK_INTERVAL, now),
            Self::Earlier(election) => election.hook_answered(verb, answer, now),
        }
    }

    /// Returns the advertisement, and the calls of the hook to start.
    pub(super) fn step(
        &mut self,
        context: &ElectionContext<'_>,
        lan: Option<&OnLan<'_>>,
    ) -> (Advertisement, Vec<HookVerb>) {
        let (election, lan_test) = match self {
            Self::Current(election, lan_test) => (election, lan_test),
            Self::Earlier(election) => {
                let (advertisement, call) = election.step(context);
                return (advertisement, Vec::from_iter(call));
            }
        };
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
