//! Decides when a lab may start. Most labs wait most of the time, so several can share a core. But agents that get too little CPU
//! time take each other for dead. So half of the test threads always get a lab, and the others only while a core has time left.

use std::num::NonZero;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{available_parallelism, sleep};
use std::time::Duration;

/// How long the cores are watched before one more lab starts. In this time, the lab before it shows what it needs.
const SAMPLE: Duration = Duration::from_millis(200);

/// The idle time that the cores must have had together in a sample, in the hundredths of a second of `/proc/stat`.
const MIN_IDLE_TICKS: u64 = 4;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// A lab, or one of its machines, counts as a running lab until this is dropped.
pub(crate) struct Admission(());

impl Admission {
    /// Waits until one more lab may run.
    pub(crate) fn wait() -> Self {
        static QUEUE: Mutex<()> = Mutex::new(());
        let (_first_in_line, guaranteed) = (QUEUE.lock(), guaranteed_labs());
        while RUNNING.load(Ordering::Relaxed) >= guaranteed && !has_idle_time() {}
        Self::at_once()
    }

    /// Counts one more lab without waiting. A machine does that, because its own lab has been admitted already.
    pub(crate) fn at_once() -> Self {
        RUNNING.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The number of labs that run however busy the machine is: at least one for each core.
fn guaranteed_labs() -> usize {
    let threads = std::env::var("RUST_TEST_THREADS").ok().and_then(|threads| threads.parse().ok());
    available_parallelism().map_or(1, NonZero::get).max(threads.unwrap_or(0) / 2)
}

fn has_idle_time() -> bool {
    let ticks = || idle_ticks(&std::fs::read_to_string("/proc/stat").ok()?);
    let before = ticks();
    sleep(SAMPLE);
    before.zip(ticks()).is_some_and(|(before, after)| after >= before + MIN_IDLE_TICKS)
}

/// The sum of `idle` and `iowait` of all cores (proc_stat(5)).
fn idle_ticks(stat: &str) -> Option<u64> {
    stat.lines().next()?.split_whitespace().skip(4).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_waits_for_a_disk_is_idle() {
        assert_eq!(idle_ticks("cpu  1 2 4 8 16 32 64 0 0 0\ncpu0 1 1 1 1 1 1 1 0 0 0\n"), Some(24));
    }
}
