//! Keeps two commands from changing one project at once.

use std::io::Write;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use overlay_api::{LockAction, LockRequest, routes};
use overlay_core::projects::busy;

use super::hosts::Host;
use crate::error::{Error, failure};
use crate::system;

const RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// The lock of a project. The managers end it by themselves soon after this process is killed.
pub(super) struct ProjectLock {
    claim: Arc<Claim>,
    /// The thread that renews it, and what keeps that thread going.
    renewal: Option<(Sender<()>, JoinHandle<()>)>,
}

struct Claim {
    manager: Arc<Host>,
    project: String,
    holder: String,
}

impl ProjectLock {
    /// Takes the lock. It waits for as long as the lock of a killed command can last.
    pub(super) fn take(manager: &Arc<Host>, project: &str, progress: &mut dyn Write) -> Result<Self, Error> {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let time = (chrono::DateTime::UNIX_EPOCH + since).format("%T%.3f UTC");
        let holder = format!("the process {} on {}, since {time}", std::process::id(), system::hostname());
        let claim = Arc::new(Claim { manager: Arc::clone(manager), project: project.to_owned(), holder });
        let deadline = Instant::now() + LockRequest::LIFETIME.duration() + RENEW_INTERVAL;
        let mut has_told = false;
        while let Some(other) = claim.change(LockAction::Take)? {
            if Instant::now() > deadline {
                return Err(failure(
                    format!("another command changes {project}: {other}"),
                    "run this again when it has finished",
                ));
            }
            if !std::mem::replace(&mut has_told, true) {
                writeln!(
                    progress,
                    "waiting for another command that changes {project}, or was interrupted a moment ago: {}",
                    crate::output::printable(&other)
                )?;
            }
            // Two commands that have begun at the same moment may both have been refused.
            thread::sleep(Duration::from_millis(500 + u64::from(since.subsec_micros() % 500)));
        }
        let (running, stop) = mpsc::channel();
        let renewed = Arc::clone(&claim);
        let renewal = thread::spawn(move || {
            while stop.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The next step finds out if the lock is lost.
                renewed.change(LockAction::Renew).ok();
            }
        });
        let lock = Self { claim, renewal: Some((running, renewal)) };
        // If an `overlayctl` of 0.3.0 has outdated the record, this command's footprints would hide that.
        lock.update_record(|_| {}).map(|()| lock)
    }

    /// The manager that has granted the lock.
    pub(super) fn manager(&self) -> &Host {
        &self.claim.manager
    }

    pub(super) fn project(&self) -> &str {
        &self.claim.project
    }

    /// Checks that no other command has had the lock meanwhile, as it can while this machine sleeps.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.claim.change(LockAction::Renew)?.map_or(Ok(()), |other| {
            let cause = format!("another command has begun to change {}: {other}", self.claim.project);
            Err(failure(cause, "run this again when it has finished"))
        })
    }

    /// Whether another command is known to have had the lock meanwhile.
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.claim.change(LockAction::Renew), Ok(Some(_)))
    }
}

impl Claim {
    /// Sends a lock action, and returns the holder that is in the way. The request never waits behind the host's other commands.
    fn change(&self, action: LockAction) -> Result<Option<String>, Error> {
        let request = LockRequest::new(busy::lock_name(&self.project), self.holder.clone(), action);
        Ok(self.manager.agent().call(routes::CHANGE_LOCK.request(&request))?.held_by)
    }
}

impl Drop for ProjectLock {
    fn drop(&mut self) {
        if let Some((running, renewal)) = self.renewal.take() {
            drop(running);
            renewal.join().ok();
        }
        self.claim.change(LockAction::Release).ok();
    }
}
