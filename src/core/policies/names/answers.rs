//! What resolvers have told the node, and when it asks them again. All containers of a node share a question. Times count from the
//! host's boot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::backoff::Backoff;

/// The bounds of the time for which an answer counts, whatever its time to live is.
const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after a failure.
const RETRY: Backoff = Backoff { min: Duration::from_secs(2), max: MAX_INTERVAL };
/// The pause between two questions. Only the first question for a rule's name does not wait for it.
const PACE: Duration = Duration::from_millis(500);
/// How many questions are under way at most.
const MAX_ASKING: usize = 32;

/// Who is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Upstream {
    /// The host's resolvers.
    Host,
    /// Docker's resolver in the container with this number.
    Docker(u32),
}

/// Asks for the addresses of one family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// In lower case, without the last dot. No search domain is added.
    pub name: String,
    /// The family.
    pub is_ipv6: bool,
    /// Who is asked.
    pub upstream: Upstream,
}

/// What a resolver knows. A name that does not exist has no addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer {
    /// The addresses, also those behind aliases.
    pub addresses: BTreeSet<IpAddr>,
    /// The time to live.
    pub ttl: Duration,
}

/// Why the node has a question, the more urgent reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A rule has the very name.
    Rule,
    /// A container has addresses of the name.
    Renewal,
}

/// The questions of a node, with their latest answers.
#[derive(Debug, Default)]
pub struct Answers {
    questions: BTreeMap<Question, State>,
    asking: BTreeSet<Question>,
    next_turn: Duration,
}

#[derive(Debug)]
struct State {
    need: Need,
    /// A failure leaves them as they are.
    addresses: Option<BTreeSet<IpAddr>>,
    /// The failures since the last answer.
    failures: u32,
    due: Duration,
}

impl Question {
    /// The questions for both families.
    pub fn both(name: &str, upstream: Upstream) -> [Self; 2] {
        [false, true].map(|is_ipv6| Self { name: name.to_owned(), is_ipv6, upstream })
    }
}

impl Answers {
    /// Takes these questions up, and forgets all others.
    pub fn want(&mut self, wanted: BTreeMap<Question, Need>, now: Duration) {
        let mut former = std::mem::take(&mut self.questions);
        for (question, need) in wanted {
            let fresh = State { need, addresses: None, failures: 0, due: now + MIN_INTERVAL };
            let state = former.remove(&question).unwrap_or(fresh);
            self.questions.insert(question, State { need, ..state });
        }
    }

    /// The questions to ask now. Each must be followed by [`Answers::note`].
    pub fn take_due(&mut self, now: Duration) -> Vec<Question> {
        let room = MAX_ASKING.saturating_sub(self.asking.len());
        let urgent = self.waiting().filter(|(_, state)| state.is_urgent());
        let mut due = Vec::from_iter(urgent.take(room).map(|(question, _)| question.clone()));
        if due.is_empty() && room > 0 && now >= self.next_turn {
            let overdue = self.waiting().filter(|(_, state)| state.due <= now);
            let first = overdue.min_by_key(|(_, state)| (state.need, state.due));
            due.extend(first.map(|(question, _)| question.clone()));
        }
        if !due.is_empty() {
            self.next_turn = now + PACE;
        }
        self.asking.extend(due.iter().cloned());
        due
    }

    /// When [`Answers::take_due`] has another question, unless an answer comes before.
    pub fn next_due(&self) -> Option<Duration> {
        let due = self.waiting().map(|(_, state)| state.due).min()?;
        (self.asking.len() < MAX_ASKING).then_some(due.max(self.next_turn))
    }

    /// Notes an answer, or that the resolver has failed. Returns whether that is news about a rule's name.
    pub fn note(&mut self, question: &Question, answer: Option<Answer>, now: Duration) -> bool {
        self.asking.remove(question);
        let Some(state) = self.questions.get_mut(question) else { return false };
        let Some(Answer { addresses, ttl }) = answer else {
            let was_urgent = state.is_urgent();
            state.due = now + RETRY.pause(state.failures);
            state.failures = state.failures.saturating_add(1);
            return was_urgent;
        };
        let is_news = state.need == Need::Rule && state.addresses.as_ref() != Some(&addresses);
        let interval = match state.need {
            Need::Rule => ttl.clamp(MIN_INTERVAL, MAX_INTERVAL),
            Need::Renewal => MAX_INTERVAL,
        };
        *state = State { need: state.need, addresses: Some(addresses), failures: 0, due: now + interval };
        is_news
    }

    /// Whether each name of a rule has an answer, or has failed at least once.
    pub fn has_tried_rules(&self) -> bool {
        !self.questions.values().any(State::is_urgent)
    }

    /// `None` if no resolver has answered yet.
    pub(super) fn addresses(&self, question: &Question) -> Option<&BTreeSet<IpAddr>> {
        self.questions.get(question)?.addresses.as_ref()
    }

    fn waiting(&self) -> impl Iterator<Item = (&Question, &State)> {
        self.questions.iter().filter(|(question, _)| !self.asking.contains(*question))
    }
}

impl State {
    fn is_urgent(&self) -> bool {
        self.need == Need::Rule && self.addresses.is_none() && self.failures == 0
    }
}
