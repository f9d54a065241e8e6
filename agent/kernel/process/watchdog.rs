//! Tells systemd that the agent does not hang (`WatchdogSec=`, systemd.service(5)). Without systemd, nobody listens.

use std::time::{Duration, Instant};

use sd_notify::NotifyState;

const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The time of the last message.
#[derive(Default)]
pub struct Watchdog(Option<Instant>);

impl Watchdog {
    /// Tells systemd that the agent works, unless it has just done so.
    pub fn feed(&mut self) {
        if self.0.is_none_or(|fed| fed.elapsed() >= MIN_INTERVAL) {
            self.0 = Some(Instant::now());
            if let Err(error) = sd_notify::notify(&[NotifyState::Watchdog]) {
                tracing::warn!(%error, "cannot reach systemd's watchdog");
            }
        }
    }
}
