//! Clients that open connections all the time, and remember what they have seen.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_api::model::Protocol;
use overlay_harness::Netns;
use overlay_harness::client::{Conversation, ExpectedSource};

/// The pause between two connections of one client, and how long it waits for each step.
const PAUSE: Duration = Duration::from_millis(150);
const PATIENCE: Duration = Duration::from_millis(1500);
/// A request takes more than one packet.
const REQUEST: [u8; 3000] = [7; 3000];

/// When each request has ended, its client, and the error if it has failed.
type Log = Arc<Mutex<Vec<(Instant, String, Option<String>)>>>;

/// They stop when this is dropped.
#[derive(Default)]
pub(super) struct Clients {
    log: Log,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Clients {
    pub(super) fn add(&mut self, name: &str, from: &Netns, target: SocketAddr, source: ExpectedSource) {
        let (log, is_over, name) =
            (Arc::clone(&self.log), Arc::clone(&self.is_over), format!("{name} to {target}"));
        let request = move || {
            let ask = || Conversation::open(Protocol::Tcp, target, PATIENCE)?.expecting(source).ask(&REQUEST);
            let error = ask().err().map(|error| format!("{error:#}"));
            log.lock().expect("no client panics").push((Instant::now(), name.clone(), error));
        };
        self.threads.push(from.spawn(move || {
            thread::scope(|scope| {
                while !is_over.load(Ordering::Relaxed) {
                    scope.spawn(&request);
                    thread::sleep(PAUSE);
                }
            });
            Ok(())
        }));
    }

    /// The requests that have failed after this moment.
    pub(super) fn failures_since(&self, moment: Instant) -> Vec<String> {
        let log = self.log.lock().expect("no client panics");
        let recent = log.iter().rev().take_while(|(ended, ..)| *ended > moment);
        recent.filter_map(|(_, client, error)| Some(format!("{client}: {}", error.as_ref()?))).collect()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
