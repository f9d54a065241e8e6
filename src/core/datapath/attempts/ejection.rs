//! For how long a backend that leaves clients unanswered gets no new ones. Its node only says so: each node that selects backends
//! goes on using it if it has no better one.

use std::time::Duration;

use super::{Harm, Target};

/// The first ejection takes this long, and each further one twice as long as the one before, up to the longest.
const FIRST: Duration = Duration::from_secs(15);
const LONGEST: Duration = Duration::from_mins(4);
/// A backend that is tried again is ejected after so many failures, and trusted after so many answers in a row.
const RELAPSE: u64 = 2;
const RECOVERY: u64 = 5;
/// A backend that nobody asks any more is not suspected for longer than this.
const TRIAL: Duration = Duration::from_secs(30);

/// A backend that is ejected, or is being tried again.
#[derive(Debug, Clone)]
pub(super) struct Ejection {
    /// What it has failed at, and how.
    pub(super) target: Target,
    pub(super) harm: Harm,
    length: Duration,
    until: Duration,
    /// The attempts since the ejection: the answers since the last failure, and the failures of the trial.
    good_in_a_row: u64,
    failed: u64,
}

impl Ejection {
    pub(super) fn new(target: Target, harm: Harm, now: Duration) -> Self {
        Self { target, harm, length: FIRST, until: now + FIRST, good_in_a_row: 0, failed: 0 }
    }

    pub(super) fn is_in_force(&self, now: Duration) -> bool {
        now < self.until
    }

    /// Adds an attempt at its target.
    pub(super) fn add(&mut self, is_good: bool, now: Duration) {
        self.good_in_a_row = if is_good { self.good_in_a_row + 1 } else { 0 };
        self.failed += u64::from(!is_good && !self.is_in_force(now));
        if self.failed >= RELAPSE {
            self.length = (2 * self.length).min(LONGEST);
            (self.until, self.failed) = (now + self.length, 0);
        }
    }

    /// Whether the backend is like any other again.
    pub(super) fn is_over(&self, now: Duration) -> bool {
        self.good_in_a_row >= RECOVERY || now >= self.until + TRIAL
    }
}
