//! The queue of one reader. It never makes the writer wait.

use overlay_api::{Event, EventKind};
use overlayd_kernel::clock;
use tokio::sync::mpsc;

/// The number of events that wait for one reader.
const CAPACITY: usize = 4096;

/// The writing end of a reader's queue.
pub(crate) struct Outlet {
    queue: mpsc::Sender<Event>,
    /// The lost events that the reader has not been told of.
    lost: u64,
}

impl Outlet {
    /// Makes a queue.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Event>) {
        let (queue, reader) = mpsc::channel(CAPACITY);
        (Self { queue, lost: 0 }, reader)
    }

    /// Another writing end of the same queue.
    pub(crate) fn another(&self) -> Self {
        Self { queue: self.queue.clone(), lost: 0 }
    }

    /// Adds the event, or counts it as lost.
    pub(crate) fn offer(&mut self, event: Event) {
        self.report_lost(0);
        let count = event.count.unwrap_or(1);
        if self.queue.try_send(event).is_err() {
            self.lost = self.lost.saturating_add(count);
        }
    }

    /// Adds a notice.
    pub(crate) fn notice(&mut self, message: String) {
        self.offer(Event::new(clock::unix_ms(), EventKind::Notice, message));
    }

    /// Counts `more` lost events, and tells the reader of all as soon as the queue has room.
    pub(crate) fn report_lost(&mut self, more: u64) {
        self.lost = self.lost.saturating_add(more);
        if self.lost > 0
            && let Ok(place) = self.queue.try_reserve()
        {
            let count = std::mem::take(&mut self.lost);
            let message = format!("{count} events were lost: they came faster than they were read");
            place
                .send(Event { count: Some(count), ..Event::new(clock::unix_ms(), EventKind::Lost, message) });
        }
    }

    /// Whether the reader is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_gets_each_event_or_its_count() {
        let (mut outlet, mut reader) = Outlet::new();
        let (mut read, mut lost) = (0, 0);
        let mut read_all = || {
            assert!(reader.len() <= CAPACITY);
            while let Ok(event) = reader.try_recv() {
                match event.count {
                    Some(count) => lost += count,
                    None => read += 1,
                }
            }
        };
        for _ in 0..2 {
            (0..3 * CAPACITY).for_each(|_| outlet.offer(Event::new(0, EventKind::Drop, "")));
            read_all();
        }
        outlet.report_lost(7);
        read_all();
        assert_eq!((read, read + lost), (2 * CAPACITY as u64 - 1, 6 * CAPACITY as u64 + 7));
    }
}
