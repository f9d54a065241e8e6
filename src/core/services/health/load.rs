//! Tells a busy TCP port from a dead one, and keeps the default check from adding to its load.
//!
//! A kernel drops SYNs while a listener's accept queue is full, so an overloaded program times out like a frozen one. But only
//! the queue of the overloaded one moves.
//!
//! A whole connection costs the program a turn. A *half-open* check, which resets the connection after the SYN-ACK, never
//! reaches the program. But it does not fill the queue of a frozen program that has no clients either. So a port gets whole
//! connections for as long as they are cheap.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Failure;

/// After a connection, the checks are half-open for so many times as long as the program took to close it. So the checks take at
/// most 2 % of a program that serves one client at a time.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The connections to a port that the program has not accepted yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcceptQueue {
    /// Their number.
    pub length: usize,
    /// Their clients. Those that have sent a reset are missing, although they keep their slots.
    pub clients: BTreeSet<SocketAddr>,
}

impl AcceptQueue {
    /// Whether the program has accepted a connection: more have come than the queue has grown by.
    fn has_moved_since(&self, before: &Self) -> bool {
        before.length + self.clients.difference(&before.clients).count() > self.length
    }
}

/// Follows the load of one TCP port. Times count from any fixed moment.
#[derive(Debug, Default)]
pub struct PortLoad {
    half_open_until: Duration,
    /// The queue at the latest check, if that was left waiting.
    queue: Option<AcceptQueue>,
}

impl PortLoad {
    /// Whether a check at this time is half-open.
    pub fn is_spared(&self, now: Duration) -> bool {
        now < self.half_open_until
    }

    /// Notes that a half-open check was answered, or any check refused.
    pub fn answered(&mut self) {
        self.queue = None;
    }

    /// Notes how long the program has taken to close the connection of a check.
    pub fn closed(&mut self, took: Duration, now: Duration) {
        self.half_open_until = now + took.saturating_mul(PAUSE_FACTOR).min(MAX_PAUSE);
        self.queue = None;
    }

    /// Notes that the connection of a check is still open when the next check is due. `queue` is `None` if it is unknown.
    pub fn lingers(&mut self, queue: Option<AcceptQueue>, now: Duration) {
        let is_accepted = queue.as_ref().is_some_and(|queue| queue.length == 0);
        if self.follow(queue) == Some(true) || is_accepted {
            self.half_open_until = now + MAX_PAUSE;
        }
    }

    /// Judges a check that has timed out. `retries` is [`super::Checks::retries`].
    ///
    /// # Errors
    /// The port is not known to be busy.
    pub fn timed_out(
        &mut self,
        queue: Option<AcceptQueue>,
        retries: u32,
        now: Duration,
    ) -> Result<(), Failure> {
        let has_clients = queue.as_ref().is_some_and(|queue| queue.length > 0);
        match self.follow(queue) {
            Some(true) => {
                self.half_open_until = now + MAX_PAUSE;
                Ok(())
            }
            _ if !has_clients => Err(Failure::Silent),
            // It takes two looks to see a queue move, so the first must not decide.
            None if retries == 1 => Err(Failure::Unknown),
            _ => Err(Failure::Stuck),
        }
    }

    /// Whether the queue has moved, if there are two looks at it.
    fn follow(&mut self, queue: Option<AcceptQueue>) -> Option<bool> {
        let before = std::mem::replace(&mut self.queue, queue)?;
        Some(self.queue.as_ref()?.has_moved_since(&before))
    }
}
