//! Decides from the replies to echo requests whether a peer's data path is alive.
//!
//! It counts requests and not time, so an agent that gets no CPU for a while takes nobody for dead.

use std::collections::VecDeque;
use std::time::Duration;

use super::loss::Loss;

/// How often replies are read while some are awaited, and how often a request is repeated whose reply is overdue.
pub(super) const TICK: Duration = Duration::from_millis(40);

/// A peer is silent after this many requests in a row without a reply. If a tenth of the packets is lost in each direction,
/// that happens by chance to one request in 10^10.
const MAX_MISSED: usize = 14;

/// A silent peer is lost this long after the first request without a reply.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// The longest wait for the reply to an echo.
pub(super) const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// The round trip that is assumed until the first reply.
const FIRST_ROUND_TRIP: Duration = Duration::from_millis(380);

/// Whether a peer's data path answers this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Liveness {
    /// It has not been asked for long enough.
    #[default]
    Unknown,
    /// It answers.
    Answers,
    /// It has just stopped answering, and may be back in a moment.
    Silent,
    /// It has not answered for seconds, or never.
    Lost,
}

/// The requests to one peer, and its replies.
#[derive(Debug, Clone, Default)]
pub(super) struct Pulse {
    /// The times of the first requests after the latest one with a reply.
    open: VecDeque<Duration>,
    /// How long replies take at least. `None` until the first one.
    round_trip: Option<Duration>,
    pub(super) loss: Loss,
}

impl Pulse {
    pub(super) fn requested(&mut self, now: Duration) {
        if self.open.len() < MAX_MISSED {
            self.open.push_back(now);
        }
    }

    /// Records the reply to the request from the time `sent_at`, which was read at the time `now`.
    pub(super) fn replied(&mut self, sent_at: Duration, now: Duration) {
        if self.unanswered_since().is_none_or(|first| sent_at < first) {
            return;
        }
        self.loss.replied(self.unanswered_since() != Some(sent_at));
        self.open.retain(|request| *request > sent_at);
        // A reply that was read late must not delay the next verdict.
        let most = self.round_trip.map_or(MAX_ROUND_TRIP, |before| (before * 2 + TICK).min(MAX_ROUND_TRIP));
        self.round_trip = Some(now.saturating_sub(sent_at + TICK).min(most));
    }

    /// The time of the first request without a reply.
    pub(super) fn unanswered_since(&self) -> Option<Duration> {
        self.open.front().copied()
    }

    /// Whether a reply should have come by now.
    pub(super) fn is_in_doubt(&self, now: Duration) -> bool {
        self.open.front().is_some_and(|first| self.is_overdue(*first, now))
    }

    pub(super) fn liveness(&self, now: Duration) -> Liveness {
        let is_silent = self.open.get(MAX_MISSED - 1).is_some_and(|last| self.is_overdue(*last, now));
        match (is_silent, self.round_trip) {
            (false, None) => Liveness::Unknown,
            (false, Some(_)) => Liveness::Answers,
            (true, Some(_)) if now < self.open[0] + LOST_AFTER => Liveness::Silent,
            (true, _) => Liveness::Lost,
        }
    }

    fn is_overdue(&self, request: Duration, now: Duration) -> bool {
        now >= request + self.round_trip.unwrap_or(FIRST_ROUND_TRIP) + TICK / 2
    }
}
