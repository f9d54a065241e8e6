//! What the clients' threads share with the steps.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::Instant;

use crate::tally::Tally;

#[derive(Default)]
pub(super) struct Shared(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// The application's port on each host that is up.
    pub(super) up: Vec<SocketAddr>,
    pub(super) tally: Tally,
    /// The end of the latest step. It wakes idle connections.
    pub(super) check_point: Option<Instant>,
    pub(super) counted_until: HashMap<ThreadId, Instant>,
    pub(super) is_stopped: bool,
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports that the tally has all that the calling thread has lost before this time.
    pub(super) fn report_counted(&self, until: Instant) {
        self.lock().counted_until.insert(std::thread::current().id(), until);
    }
}
