//! Waits until `doctor` is content.

use std::thread;
use std::time::{Duration, Instant};

use overlay_api::{Diagnosis, DoctorRequest, routes};

use crate::client::Client;
use crate::error::Error;

/// How long the nodes may take to find each other after one has joined or restarted.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn diagnose(client: &Client) -> Result<Diagnosis, Error> {
    client.watchful().call(routes::DOCTOR.request(&DoctorRequest { repair: false }))
}

/// Waits until `faults` has found none for the time `quiet`, or else returns the last ones. No diagnosis is a fault.
pub(super) fn await_health(
    client: &Client,
    quiet: Duration,
    faults: impl Fn(&Diagnosis) -> Vec<String>,
) -> Result<(), Vec<String>> {
    let start = Instant::now();
    let mut quiet_since = None;
    loop {
        let found = diagnose(client).map_or_else(|error| vec![error.to_string()], |it| faults(&it));
        if !found.is_empty() {
            quiet_since = None;
            if start.elapsed() > TIMEOUT {
                return Err(found);
            }
        } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= quiet {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Repeats a request for a while if the agent refuses it. The managers need a moment to learn of a new node.
pub(super) fn patiently<T>(request: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let start = Instant::now();
    loop {
        match request() {
            Err(error) if (error.is_transient() || error.is_conflict()) && start.elapsed() < TIMEOUT => {
                thread::sleep(POLL_INTERVAL);
            }
            result => return result,
        }
    }
}
