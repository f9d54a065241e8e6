//! Clients that send requests all the time, and remember which of them have failed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_api::model::Protocol;
use overlay_harness::Netns;
use overlay_harness::client::{Conversation, ExpectedSource};

/// The pause between two requests of one client.
const PAUSE: Duration = Duration::from_millis(150);
/// How long a client waits for each step of a request.
const STEP_TIMEOUT: Duration = Duration::from_millis(1500);
/// A request takes more than one packet.
const REQUEST: [u8; 3000] = [7; 3000];

/// They stop when this is dropped.
#[derive(Default)]
pub(super) struct Clients {
    /// When each failed request has ended, and its client and error.
    failures: Arc<Mutex<Vec<(Instant, String)>>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Clients {
    /// Adds a client of an echo server. Each of its requests has a socket of its own.
    pub(super) fn add_echo(
        &mut self,
        name: &str,
        from: &Netns,
        protocol: Protocol,
        target: SocketAddr,
        source: ExpectedSource,
    ) {
        self.add(format!("{name} to {target}/{protocol}"), from, PAUSE, move || {
            Conversation::open(protocol, target, STEP_TIMEOUT)?.expecting(source).ask(&REQUEST).map(drop)
        });
    }

    /// Adds a client that starts a request after each pause, also if earlier ones still wait.
    pub(super) fn add(
        &mut self,
        name: String,
        from: &Netns,
        pause: Duration,
        request: impl Fn() -> Result<()> + Send + Sync + 'static,
    ) {
        let failures = Arc::clone(&self.failures);
        let is_over = Arc::clone(&self.is_over);
        let request = move || {
            if let Err(error) = request() {
                let mut failures = failures.lock().expect("no client panics");
                failures.push((Instant::now(), format!("{name}: {error:#}")));
            }
        };
        self.threads.push(from.spawn(move || {
            thread::scope(|scope| {
                while !is_over.load(Ordering::Relaxed) {
                    scope.spawn(&request);
                    thread::sleep(pause);
                }
            });
            Ok(())
        }));
    }

    /// The requests that have failed after this moment, the latest first.
    pub(super) fn failures_since(&self, moment: Instant) -> Vec<String> {
        let failures = self.failures.lock().expect("no client panics");
        let recent = failures.iter().rev().take_while(|(ended, _)| *ended > moment);
        recent.map(|(_, failure)| failure.clone()).collect()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
