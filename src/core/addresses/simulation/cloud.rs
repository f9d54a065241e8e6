//! A cloud that routes the address to one node, and whose API may fail or answer late.

use crate::addresses::{HookVerb, TestResult};

/// How the API treats a call. Times are in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Prompt,
    /// The call does nothing, and the hook gives this answer.
    Fails(TestResult),
    /// A claim takes effect after the first time. After the second, the hook gives this answer.
    Late(u32, u32, TestResult),
}

#[derive(Default)]
pub(super) struct Cloud {
    pub(super) leads_to: Option<usize>,
    pub(super) calls: usize,
    /// Each with its tick and its node.
    effects: Vec<(u32, usize)>,
    answers: Vec<(u32, usize, HookVerb, TestResult)>,
}

impl Cloud {
    pub(super) fn call(&mut self, node: usize, verb: HookVerb, service: Service, now: u32) {
        self.calls += 1;
        let (effect, delay, answer) = match (service, verb) {
            (Service::Fails(answer), _) => (None, 1, answer),
            (_, HookVerb::Check) => {
                (None, 1, if self.leads_to == Some(node) { TestResult::Yes } else { TestResult::No })
            }
            (Service::Prompt, HookVerb::Claim) => (Some(1), 1, TestResult::Yes),
            (Service::Late(effect, delay, TestResult::Yes), HookVerb::Claim) => {
                (Some(effect), delay.max(effect), TestResult::Yes)
            }
            (Service::Late(effect, delay, answer), HookVerb::Claim) => (Some(effect), delay, answer),
        };
        self.effects.extend(effect.map(|delay| (now + delay, node)));
        self.answers.push((now + delay, node, verb, answer));
    }

    pub(super) fn tick(&mut self, now: u32) {
        for (_, node) in self.effects.extract_if(.., |(at, _)| *at <= now) {
            self.leads_to = Some(node);
        }
    }

    pub(super) fn answers_for(&mut self, node: usize, now: u32) -> Vec<(HookVerb, TestResult)> {
        let due = self.answers.extract_if(.., |(at, to, ..)| *at <= now && *to == node);
        due.map(|(_, _, verb, answer)| (verb, answer)).collect()
    }

    /// The calls of an agent that has stopped still take effect.
    pub(super) fn forget_answers(&mut self, node: usize) {
        self.answers.retain(|(_, to, ..)| *to != node);
    }
}
