//! How the clients of one port of a backend fare, apart from those that the backend shuts out on purpose.
//!
//! A ban looks like a fault to the banned client. The difference shows only in the others: they are answered, or were when they
//! last asked. So failures count if the same client gets an answer soon after, or if too few others speak for the backend.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use crate::datapath::attempts::{Attempt, AttemptOutcome, Way};

/// The window in which attempts count.
const WINDOW: Duration = Duration::from_secs(10);
/// The time without an answer after which the failures of a backend or a client are not mere chance.
const SILENCE: Duration = Duration::from_secs(5);
/// How long a client is remembered at least, and how many are.
const MEMORY: Duration = Duration::from_mins(5);
const MAX_CLIENTS: usize = 64;
/// The number of failures in a row, while others are answered, after which a client counts as banned.
const BANNED: u64 = 3;
/// The number of failing clients that one answered client outweighs. Only some count: most may never come back.
const OUTWEIGHED: usize = 2;
const MAX_WITNESSES: usize = 4;
/// The minimum number of failed or late attempts of a strained backend, and their minimum share as one in N.
const MIN_STRAIN: u64 = 3;
const RAREST_STRAIN: u64 = 10;

/// How well a backend serves a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grade {
    Well,
    /// Some attempts fail, or are answered late.
    Strained,
    /// Half of the attempts fail.
    Failing,
    /// All have failed for a while.
    Dead,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    clients: BTreeMap<IpAddr, Client>,
    /// The attempts of all clients, and those of the clients outside alone. A wrong route or firewall often hits only these.
    all: Attempts,
    outside: Attempts,
    /// Whether the latest attempt was refused.
    is_refused: bool,
}

#[derive(Debug, Clone, Copy)]
struct Client {
    is_outside: bool,
    seen: Duration,
    /// Its failures since its last answer, and the time of the first.
    failed: u64,
    failing_since: Duration,
}

#[derive(Debug, Default)]
struct Attempts {
    tallies: VecDeque<Tally>,
    answered: Option<Duration>,
}

/// The attempts of one reading.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    at: Duration,
    answered: u64,
    /// The answered attempts that needed a second SYN.
    late: u64,
    /// The failures that no ban explains. The others are still with their clients.
    failed: u64,
}

impl Clients {
    /// Adds an attempt of the reading at the time `now`. It stands for `weight` attempts.
    pub(super) fn add(&mut self, attempt: &Attempt, weight: u64, now: Duration) {
        if self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&attempt.client) {
            self.make_room(now);
        }
        let is_outside = attempt.way == Way::Published;
        let new = Client { is_outside, seen: now, failed: 0, failing_since: now };
        let client = self.clients.entry(attempt.client).or_insert(new);
        self.is_refused = attempt.outcome == AttemptOutcome::Refused;
        if attempt.outcome != AttemptOutcome::Answered {
            let failing_since = if client.failed > 0 { client.failing_since } else { now };
            *client = Client { failed: client.failed + weight, failing_since, ..new };
            return;
        }
        // A longer run of failures was a ban or an outage, and is over.
        let failed = if now < client.failing_since + SILENCE { client.failed } else { 0 };
        *client = new;
        let late = if attempt.is_repeated { weight } else { 0 };
        self.count(is_outside, Tally { at: now, answered: weight, late, failed });
    }

    fn make_room(&mut self, now: Duration) {
        let oldest = self.clients.iter().min_by_key(|(_, client)| client.seen).map(|(address, _)| *address);
        let Some(client) = oldest.and_then(|address| self.clients.remove(&address)) else { return };
        if client.failed < BANNED && now < client.seen + WINDOW {
            self.count(client.is_outside, Tally { at: now, failed: client.failed, ..Tally::default() });
        }
    }

    fn count(&mut self, is_outside: bool, tally: Tally) {
        self.all.add(tally);
        if is_outside {
            self.outside.add(tally);
        }
    }

    /// Forgets what is too old. A client that was answered may come back for as long as its `affinity` lasts.
    pub(super) fn expire(&mut self, affinity: Duration, now: Duration) {
        let memory = |client: &Client| if client.failed == 0 { MEMORY.max(affinity) } else { MEMORY };
        self.clients.retain(|_, client| now < client.seen + memory(client));
        for attempts in [&mut self.all, &mut self.outside] {
            attempts.tallies.retain(|tally| now < tally.at + WINDOW);
        }
    }

    /// When the latest client has asked.
    pub(super) fn latest(&self) -> Option<Duration> {
        self.clients.values().map(|client| client.seen).max()
    }

    pub(super) const fn has_answered(&self) -> bool {
        self.all.answered.is_some()
    }

    /// Grades the port. [`Grade::Failing`] needs `min_failures`. `is_closed` says that no program listens on the port, so nobody is
    /// banned.
    pub(super) fn grade(&self, min_failures: u64, is_closed: bool, now: Duration) -> Grade {
        let grade = |attempts: &Attempts, only_outside: bool| {
            let clients = self.clients.values().filter(|client| client.is_outside || !only_outside);
            let sum = |count: fn(&Tally) -> u64| attempts.tallies.iter().map(count).sum::<u64>();
            let answered = sum(|tally| tally.answered);
            let failed = sum(|tally| tally.failed)
                + unexplained(clients, attempts.answered, is_closed && self.is_refused);
            let hurt = failed + sum(|tally| tally.late);
            if failed >= min_failures && attempts.answered.is_none_or(|at| now >= at + SILENCE) {
                Grade::Dead
            } else if failed >= min_failures.max(answered) {
                Grade::Failing
            } else if hurt >= MIN_STRAIN && hurt * RAREST_STRAIN >= answered + failed {
                Grade::Strained
            } else {
                Grade::Well
            }
        };
        grade(&self.all, false).max(grade(&self.outside, true))
    }
}

impl Attempts {
    fn add(&mut self, tally: Tally) {
        if tally.answered > 0 {
            self.answered = Some(tally.at);
        }
        match self.tallies.back_mut().filter(|last| last.at == tally.at) {
            Some(last) => {
                last.answered += tally.answered;
                last.late += tally.late;
                last.failed += tally.failed;
            }
            None => self.tallies.push_back(tally),
        }
    }
}

/// The failures of the clients that still wait for an answer, unless a ban explains them. `answered` is the time of the
/// backend's latest answer.
fn unexplained<'a>(
    clients: impl Iterator<Item = &'a Client>,
    answered: Option<Duration>,
    is_certain: bool,
) -> u64 {
    let (witnesses, mut victims): (Vec<&Client>, Vec<&Client>) = clients.partition(|it| it.failed == 0);
    victims.retain(|client| answered < Some(client.seen + WINDOW));
    if !is_certain && !witnesses.is_empty() {
        victims.retain(|client| client.failed < BANNED || answered <= Some(client.failing_since));
        if victims.len() <= OUTWEIGHED * witnesses.len().min(MAX_WITNESSES) {
            return 0;
        }
    }
    victims.iter().map(|client| client.failed).sum()
}
