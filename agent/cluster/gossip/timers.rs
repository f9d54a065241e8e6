//! The timers of the node's state machine, ordered by the time when they are due.

use std::collections::BTreeMap;
use std::time::Duration;

/// A queue of timers. Times count from the start of the node. Timers that are due at the same time fire in the order in
/// which they were set.
pub(super) struct Timers<T> {
    due: BTreeMap<(Duration, u64), T>,
    next_number: u64,
}

impl<T> Timers<T> {
    pub(super) fn new() -> Self {
        Self { due: BTreeMap::new(), next_number: 0 }
    }

    pub(super) fn set(&mut self, at: Duration, timer: T) {
        self.due.insert((at, self.next_number), timer);
        self.next_number += 1;
    }

    /// When the next timer is due that has work. The others fire together with it.
    pub(super) fn next(&self, has_work: impl Fn(&T) -> bool) -> Option<Duration> {
        self.due.iter().find(|(_, timer)| has_work(timer)).map(|((at, _), _)| *at)
    }

    /// Removes and returns the next timer if it is due at the time `now`.
    pub(super) fn pop(&mut self, now: Duration) -> Option<T> {
        let entry = self.due.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }
}
