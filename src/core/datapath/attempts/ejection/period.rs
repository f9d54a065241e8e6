//! For how long a backend is ejected, and when it is trusted again.

use std::time::Duration;

use crate::datapath::attempts::{Attempt, FailingTarget};

/// The length of the first ejection. Each further one takes twice as long, up to the longest.
const FIRST: Duration = Duration::from_secs(15);
const LONGEST: Duration = Duration::from_mins(4);
/// The number of answers in a row after which a backend is trusted again.
const RECOVERY: u64 = 5;
/// The maximum length of a trial, so that a backend without clients does not stay suspect.
const TRIAL: Duration = Duration::from_secs(30);

/// A port on which a backend is ejected, or is being tried again.
#[derive(Debug, Clone)]
pub(super) struct Ejection {
    /// The failures that caused the ejection. The clients are elsewhere now, so the ledger soon forgets them.
    pub(super) failing_target: FailingTarget,
    pub(super) phase: Phase,
    length: Duration,
    good_in_a_row: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It gets no new clients until then.
    Out {
        until: Duration,
        /// Whether it has been tried again, and has answered nobody.
        is_dead: bool,
    },
    /// It has got clients again since then.
    Trial { since: Duration },
}

impl Ejection {
    pub(super) fn new(failing_target: FailingTarget, now: Duration) -> Self {
        let phase = Phase::Out { until: now + FIRST, is_dead: false };
        Self { failing_target, phase, length: FIRST, good_in_a_row: 0 }
    }

    pub(super) const fn is_in_force(&self) -> bool {
        matches!(self.phase, Phase::Out { .. })
    }

    /// Adds an attempt at its port.
    pub(super) fn add(&mut self, attempt: &Attempt) {
        if attempt.way == self.failing_target.target.way {
            self.good_in_a_row = if attempt.is_good() { self.good_in_a_row + 1 } else { 0 };
        }
    }

    /// Ends a trial that has failed.
    pub(super) fn relapse(&mut self, is_dead: bool, now: Duration) {
        self.length = (2 * self.length).min(LONGEST);
        self.phase = Phase::Out { until: now + self.length, is_dead };
    }

    /// Whether the backend has shown that it answers again.
    pub(super) const fn has_recovered(&self) -> bool {
        self.good_in_a_row >= RECOVERY
    }

    /// Whether the backend is like any other again.
    pub(super) fn is_over(&self, now: Duration) -> bool {
        self.has_recovered() || matches!(self.phase, Phase::Trial { since } if now >= since + TRIAL)
    }
}
