//! New HTTP connections by the clock. Each has its own thread, so a slow answer delays no later request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::Netns;

use super::http::Connection;
use super::shared::Shared;
use crate::application::PAGE;

/// Each host gets 62.5 connections a second.
const INTERVAL: Duration = Duration::from_millis(16);

/// Requests that start later than this do not count for the rate.
const MAX_DELAY: Duration = Duration::from_millis(100);

pub(super) fn start(client: &Netns, shared: &Arc<Shared>) -> JoinHandle<Result<()>> {
    let shared = Arc::clone(shared);
    client.spawn(move || {
        run(&shared);
        Ok(())
    })
}

fn run(shared: &Shared) {
    thread::scope(|scope| {
        let mut pending = Vec::new();
        let mut due = Instant::now();
        while !shared.lock().is_stopped {
            let hosts = shared.lock().up.clone();
            // A thread inherits the network namespace.
            pending
                .extend(hosts.into_iter().map(|host| (due, scope.spawn(move || request(shared, host, due)))));
            shared.lock().tally.rounds += u32::from(due.elapsed() <= MAX_DELAY);
            pending.retain(|(_, thread)| !thread.is_finished());
            shared.report_counted(pending.first().map_or(due, |(oldest, _)| *oldest));
            due += INTERVAL;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
}

fn request(shared: &Shared, host: SocketAddr, due: Instant) {
    let result = Connection::open(host).and_then(|mut connection| connection.expect_page(PAGE));
    let failure = result.err().map(|error| format!("{host}: {error:#}"));
    shared.lock().tally.count_request(due.elapsed(), failure);
}
