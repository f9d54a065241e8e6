//! Finds the open connections of one port on which the program has stopped reading.
//!
//! A full receive buffer alone is ordinary backpressure. It is a fault if the program reads on none of the port's connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::MIN_AFFECTED;
use super::socket::{Phase, TcpSocket};

/// The maximum number of unread bytes that can be a `close_notify` of TLS.
const MAX_CLOSE_NOTIFY: u64 = 32;

/// How long the data must have waited, and how long if only one or two connections have such data.
const MIN_WAIT: Duration = Duration::from_secs(10);
const MIN_WAIT_ALONE: Duration = Duration::from_secs(30);

/// The time between two listings that show that a program does not read. A slow reader's window also stays closed for long.
const MIN_OBSERVATION: Duration = Duration::from_secs(2);

/// The maximum number of connections that are followed.
const MAX_FOLLOWED: usize = 64;

/// The connections of a port that have unread data.
#[derive(Debug, Default)]
pub(super) struct ReceiveQueues {
    /// The queues of this listing and of the one before, by socket id.
    current: BTreeMap<u64, Queue>,
    previous: BTreeMap<u64, Queue>,
    /// When the program is last known to have read.
    read_at: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct Queue {
    client: IpAddr,
    bytes_read: u64,
    /// Since when the unread data has been there, at least.
    filled_at: Duration,
    /// For how long listings have shown the same `bytes_read`, until `seen_at`.
    unchanged_for: Duration,
    seen_at: Duration,
}

impl ReceiveQueues {
    /// Begins a listing.
    pub(super) fn list(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    pub(super) fn see(&mut self, socket: &TcpSocket) {
        let bytes_read = socket.received.saturating_sub(socket.unread);
        let mut queue = Queue {
            client: socket.other.ip(),
            bytes_read,
            filled_at: socket.at(socket.since_received),
            unchanged_for: Duration::ZERO,
            seen_at: socket.seen_at,
        };
        match self.previous.remove(&socket.id) {
            Some(before) if before.bytes_read == bytes_read => {
                queue.filled_at = before.filled_at;
                queue.unchanged_for = before.unchanged_for + socket.seen_at.saturating_sub(before.seen_at);
            }
            Some(_) => self.read_at = Some(socket.seen_at),
            None if socket.unread == 0 && bytes_read > 1 => {
                self.read_at = self.read_at.max(Some(queue.filled_at));
            }
            None => {}
        }
        // A program whose own data is not taken waits for its client.
        let is_unread =
            socket.phase == Phase::Open && socket.unread > MAX_CLOSE_NOTIFY && socket.pending == 0;
        if is_unread {
            self.current.insert(socket.id, queue);
        }
        if self.current.len() > MAX_FOLLOWED {
            self.current.pop_last();
        }
    }

    /// Whether a further listing may show a fault. `sent_at` is when the program last sent on the port.
    pub(super) fn is_suspect(&self, sent_at: Option<Duration>) -> bool {
        self.waiting(MIN_WAIT, sent_at).next().is_some()
    }

    /// Returns the clients whose data is not read, if that is a fault.
    pub(super) fn stalled_clients(&self, sent_at: Option<Duration>) -> Option<Vec<IpAddr>> {
        [(MIN_WAIT, MIN_AFFECTED), (MIN_WAIT_ALONE, 1)].into_iter().find_map(|(wait, min_count)| {
            let stalled = self.waiting(wait, sent_at).filter(|queue| queue.unchanged_for >= MIN_OBSERVATION);
            let clients: Vec<_> = stalled.map(|queue| queue.client).collect();
            (clients.len() >= min_count).then_some(clients)
        })
    }

    /// Returns the queues whose data has waited for this long, while the program has neither read nor sent on the port.
    fn waiting(&self, wait: Duration, sent_at: Option<Duration>) -> impl Iterator<Item = &Queue> {
        let worked_at = self.read_at.max(sent_at).unwrap_or_default();
        // A program that has worked long after the data came has only leaked that socket.
        let current = self.current.values().filter(move |queue| worked_at < queue.filled_at + MIN_WAIT);
        current.filter(move |queue| queue.filled_at.max(worked_at) + wait <= queue.seen_at)
    }
}
