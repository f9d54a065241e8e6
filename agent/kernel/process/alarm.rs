//! A timer for loops that run each second or more often. It wakes the agent once. A timer of tokio that is longer than 64 ms does so
//! twice: first to move to a finer level of the timer wheel.

use std::os::fd::{AsFd as _, AsRawFd, RawFd};
use std::time::{Duration, Instant};

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::clock;

/// The kernel takes a delay of zero as the order to stop the timer.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// One timer of the kernel, which is set again for each wait. If the kernel refuses it, a timer of tokio stands in.
pub struct Alarm(Option<AsyncFd<Timer>>);

struct Timer(TimerFd);

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Default for Alarm {
    /// Makes a timer that is not set. It must be called within a runtime.
    fn default() -> Self {
        let timer =
            TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC);
        // SAFETY: `TimerFd` owns the descriptor, and neither closes nor replaces it while it lives.
        let register =
            |timer| unsafe { AsyncFd::register_with_interest(Timer(timer), Interest::READABLE) }.ok();
        Self(timer.ok().and_then(register))
    }
}

impl Alarm {
    /// Waits for this time. The future may be dropped at any moment.
    pub async fn sleep(&mut self, delay: Duration) {
        let delay = delay.max(MIN_DELAY);
        let end = Instant::now() + delay;
        let set = |timer: &Timer| timer.0.set(Expiration::OneShot(delay.into()), TimerSetTimeFlags::empty());
        if let Some(timer) = self.0.as_ref().filter(|timer| set(timer.get_ref()).is_ok()) {
            // The descriptor may still count as ready from an earlier call.
            while let Ok(mut ready) = timer.readable().await {
                ready.clear_ready();
                if Instant::now() >= end {
                    return;
                }
            }
        }
        tokio::time::sleep_until(end.into()).await;
    }

    /// Waits until the time since the host's boot is a multiple of `interval`. So the agent wakes once for all loops that do this.
    pub async fn next_multiple(&mut self, interval: Duration) {
        let passed = clock::since_boot().as_nanos() % interval.as_nanos();
        self.sleep(interval - Duration::from_nanos(passed as u64)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_sleep_does_not_shorten_the_next_one() {
        let mut alarm = Alarm::default();
        assert!(futures_util::FutureExt::now_or_never(alarm.sleep(MIN_DELAY)).is_none());
        drop(alarm.0.as_ref().unwrap().readable().await.unwrap());
        let started = Instant::now();
        alarm.sleep(Duration::from_millis(20)).await;
        assert!(started.elapsed() >= Duration::from_millis(20));
        alarm.sleep(Duration::ZERO).await;
    }
}
