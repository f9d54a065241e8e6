//! The failures at one target.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::{Attempt, AttemptOutcome};

/// The thresholds of lasting failure: the minimum number of failures, their duration, and their share as one in N.
const MIN_FAILURES: u64 = 5;
const LASTING: Duration = Duration::from_secs(5);
const RAREST: u64 = 10;
/// The number of readings with traffic that count, and their greatest age.
const READINGS: usize = 30;
const MEMORY: Duration = Duration::from_mins(5);
/// The time without failures after which a target has recovered, unless its clients have always paused that long.
const QUIET: Duration = Duration::from_secs(30);
/// The answers in a row that prove a recovery, as a multiple of the attempts per failure. Failures are known late, so the last one
/// must have a certain age.
const PROOF: u64 = 5;
const SETTLED: Duration = Duration::from_secs(2);
/// The number of clients that are remembered.
const MAX_CLIENTS: usize = 8;

/// The recent attempts at a target, from a failure on.
#[derive(Debug, Clone)]
pub struct FailureWindow {
    readings: VecDeque<Tally>,
    good_in_a_row: u64,
    /// The latest attempt that has failed.
    pub latest: Attempt,
    /// Some of the clients whose attempts have failed.
    pub clients: BTreeSet<IpAddr>,
    /// The start of the failures, once they count as lasting.
    pub since: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    at: Duration,
    attempts: u64,
    failed: u64,
    /// The failed attempts that were answered after a repeated SYN.
    late: u64,
}

impl FailureWindow {
    pub(crate) const fn new(first: Attempt) -> Self {
        Self {
            readings: VecDeque::new(),
            good_in_a_row: 0,
            latest: first,
            clients: BTreeSet::new(),
            since: None,
        }
    }

    /// Adds an attempt of the reading at the time `now`. It stands for `weight` attempts.
    pub(super) fn add(&mut self, attempt: &Attempt, weight: u64, now: Duration) {
        if self.readings.back().is_none_or(|last| last.at.as_secs() != now.as_secs()) {
            self.readings.push_back(Tally { at: now, ..Tally::default() });
        }
        let Some(tally) = self.readings.back_mut() else { return };
        // An ignored answer was counted when it came.
        tally.attempts += if attempt.outcome == AttemptOutcome::Ignored { 0 } else { weight };
        if attempt.is_good() {
            self.good_in_a_row += weight;
            return;
        }
        tally.failed += weight;
        tally.late += if attempt.outcome == AttemptOutcome::Answered { weight } else { 0 };
        self.good_in_a_row = 0;
        self.latest = *attempt;
        if self.clients.len() < MAX_CLIENTS {
            self.clients.insert(attempt.client);
        }
    }

    /// Decides after a reading whether the failures last. Returns whether anything is left to remember.
    pub(super) fn judge(&mut self, now: Duration) -> bool {
        let is_old = |tally: &Tally| now.saturating_sub(tally.at) > MEMORY;
        while self.readings.len() > READINGS || self.readings.front().is_some_and(is_old) {
            self.readings.pop_front();
        }
        let failed = self.failed();
        let attempts = self.attempts();
        let quiet = now.saturating_sub(self.latest.at);
        let Some(first) = self.readings.iter().find(|it| it.failed > 0).map(|it| it.at) else { return false };
        let before_the_run = attempts.saturating_sub(self.good_in_a_row).max(failed);
        if self.good_in_a_row * failed >= PROOF * before_the_run && quiet >= SETTLED {
            return false;
        }
        let span = self.latest.at.saturating_sub(first);
        let usual_pause = span / u32::try_from(failed).unwrap_or(u32::MAX);
        if failed * RAREST < before_the_run || quiet > QUIET.max(3 * usual_pause) {
            self.since = None;
            // Two failures that are minutes apart make nothing lasting of a burst.
            return failed < MIN_FAILURES;
        }
        if failed >= MIN_FAILURES && span >= LASTING {
            self.since.get_or_insert(first);
        }
        true
    }

    /// The number of the recent attempts.
    pub fn attempts(&self) -> u64 {
        self.readings.iter().map(|it| it.attempts).sum::<u64>().max(self.failed())
    }

    /// The number of recent attempts that have failed, or had to be repeated.
    pub fn failed(&self) -> u64 {
        self.readings.iter().map(|it| it.failed).sum()
    }

    /// The number of recent attempts that were answered after a repeated SYN.
    pub fn late(&self) -> u64 {
        self.readings.iter().map(|it| it.late).sum()
    }

    /// The time that the recent attempts span.
    pub fn window(&self) -> Duration {
        let ends = self.readings.front().zip(self.readings.back());
        ends.map(|(first, last)| last.at - first.at).unwrap_or_default() + Duration::from_secs(1)
    }
}
