//! What the clients' threads share with the steps.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::Instant;

use super::outcome::Outcome;
use super::rows::End;
use crate::application::Application;

#[derive(Default)]
pub(super) struct Shared(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// The hosts that are up.
    pub(super) hosts: Vec<IpAddr>,
    /// The applications that are up, and their TCP ports.
    pub(super) applications: Vec<(&'static Application, u16)>,
    /// See [`crate::tally::Tally::rounds`].
    pub(super) rounds: u32,
    pub(super) outcomes: Vec<Outcome>,
    /// In the order of their ends.
    pub(super) posts: Vec<Post>,
    /// The containers that have answered a request.
    pub(super) have_served: HashSet<String>,
    /// The latest time for which a step has awaited the outcomes. It wakes idle connections.
    pub(super) check_point: Option<Instant>,
    pub(super) counted_until: HashMap<ThreadId, Instant>,
    pub(super) is_stopped: bool,
}

/// A row that a client outside has sent to the application.
pub(super) struct Post {
    pub(super) id: String,
    pub(super) end: End,
    pub(super) ended_at: Instant,
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports that the outcomes have all that the calling thread has begun before this time.
    pub(super) fn report_counted(&self, until: Instant) {
        self.lock().counted_until.insert(std::thread::current().id(), until);
    }
}

impl State {
    pub(super) fn set_host_up(&mut self, host: IpAddr, is_up: bool) {
        self.hosts.retain(|other| *other != host);
        self.hosts.extend(is_up.then_some(host));
    }

    /// The application's TCP port, if it is up.
    pub(super) fn port(&self, application: &Application) -> Option<u16> {
        self.applications.iter().find(|(other, _)| other.name == application.name).map(|(_, port)| *port)
    }
}
