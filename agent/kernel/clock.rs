//! The host's clocks. Use the time since the epoch only for moments that several hosts must agree on; their clocks may
//! differ. To measure a duration on one host, use a monotonic clock, because people set the other one.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// The time since the Unix epoch.
pub fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The time since the Unix epoch in whole seconds.
pub fn unix_seconds() -> u64 {
    since_epoch().as_secs()
}

/// The time since the Unix epoch in milliseconds.
pub fn unix_ms() -> u64 {
    u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX)
}

/// The time since the host's boot, without the time that the host was suspended (`CLOCK_MONOTONIC`). The BPF programs
/// use the same clock, and it continues while an agent restarts.
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default()
}

/// Runs `work`, and returns its result with the CPU time that it has taken on this thread.
pub fn with_cpu_time<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let used = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default();
    let before = used();
    (work(), used().saturating_sub(before))
}
