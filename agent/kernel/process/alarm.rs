//! A timer for loops that run several times a second. It wakes the agent once. A timer of tokio that is longer than 64 ms does so
//! twice: first to move to a finer level of the timer wheel.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd, RawFd};
use std::time::{Duration, Instant};

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The kernel takes a delay of zero as the order to stop the timer.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// One timer of the kernel, which is set again for each wait.
pub struct Alarm(AsyncFd<Timer>);

struct Timer(TimerFd);

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Alarm {
    /// Makes a timer that is not set.
    pub fn new() -> io::Result<Self> {
        let timer =
            TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
        // SAFETY: `TimerFd` owns the descriptor, and neither closes nor replaces it while it lives.
        Ok(Self(unsafe { AsyncFd::register_with_interest(Timer(timer), Interest::READABLE) }?))
    }

    /// Waits for this time. The future may be dropped at any moment.
    pub async fn sleep(&mut self, delay: Duration) {
        let delay = delay.max(MIN_DELAY);
        let end = Instant::now() + delay;
        let is_set =
            self.0.get_ref().0.set(Expiration::OneShot(delay.into()), TimerSetTimeFlags::empty()).is_ok();
        // The descriptor may still count as ready from an earlier call.
        while is_set && let Ok(mut ready) = self.0.readable().await {
            ready.clear_ready();
            if Instant::now() >= end {
                return;
            }
        }
        tokio::time::sleep_until(end.into()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_sleep_does_not_shorten_the_next_one() {
        let mut alarm = Alarm::new().unwrap();
        assert!(futures_util::FutureExt::now_or_never(alarm.sleep(MIN_DELAY)).is_none());
        drop(alarm.0.readable().await.unwrap());
        let started = Instant::now();
        alarm.sleep(Duration::from_millis(20)).await;
        assert!(started.elapsed() >= Duration::from_millis(20));
        alarm.sleep(Duration::ZERO).await;
    }
}
