//! Clients that go on while the policies change.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use crate::steps::TIMEOUT;

/// Each kind of request is made so often after each command.
const REQUESTS: usize = 10;

type Request<'a> = Box<dyn Fn() -> Result<()> + Sync + 'a>;

/// Clients that make one request after the other.
#[derive(Default)]
pub(super) struct Load<'a> {
    /// Each with the number of its requests so far.
    kinds: Vec<(Request<'a>, AtomicUsize)>,
    failures: Mutex<Vec<String>>,
}

impl<'a> Load<'a> {
    pub(super) fn add(&mut self, request: impl Fn() -> Result<()> + Sync + 'a) {
        self.kinds.push((Box::new(request), AtomicUsize::new(0)));
    }

    /// Fails if any request fails meanwhile.
    pub(super) fn during(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_over = &AtomicBool::new(false);
        let result = std::thread::scope(|scope| {
            for (request, count) in &self.kinds {
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        if let Err(error) = request() {
                            return self.failures.lock().unwrap().push(format!("{error:#}"));
                        }
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            let result = work();
            is_over.store(true, Ordering::Relaxed);
            result
        });
        let failures = self.failures.lock().unwrap();
        ensure!(failures.is_empty(), "{failures:#?}\n{result:?}");
        println!("requests: {:?}", self.counts());
        result
    }

    /// Waits for further requests of each kind.
    pub(super) fn goes_on(&self) -> Result<()> {
        let before = self.counts();
        eventually("the clients go on", 6 * TIMEOUT, || {
            ensure!(self.counts().iter().zip(&before).all(|(now, before)| *now >= before + REQUESTS));
            Ok(())
        })
    }

    fn counts(&self) -> Vec<usize> {
        self.kinds.iter().map(|(_, count)| count.load(Ordering::Relaxed)).collect()
    }
}
