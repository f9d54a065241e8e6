//! The clients. They run without a pause from the first step to the last, and never repeat what has failed.

mod connections;
pub(crate) mod http;
mod requests;
mod rows;
mod shared;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{Machine, Netns, eventually};

use self::rows::Ledger;
use self::shared::Shared;
use crate::application;
use crate::stage::TIMEOUT;
use crate::tally::Tally;

/// Losses in this time after a step still count for it. Nodes need about five seconds to declare another one dead.
const AFTERMATH: Duration = Duration::from_secs(6);

/// Dropping it stops the clients outside.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Result<()>>>,
    ledger: Ledger,
    step_start: Instant,
}

impl Load {
    /// Returns when the long connections are open.
    pub(crate) fn start(client: &Netns, hosts: &[Machine]) -> Result<Self> {
        let mut load = Self {
            shared: Arc::default(),
            threads: Vec::new(),
            ledger: Ledger::default(),
            step_start: Instant::now(),
        };
        for host in hosts {
            load.set_host_up(host, true)?;
        }
        load.threads.push(requests::start(client, &load.shared));
        load.threads.extend(connections::start(client, &load.shared));
        load.check_point()?;
        Ok(load)
    }

    /// Tells the client whether a host is up, as a load balancer would. Only such hosts get new connections.
    pub(crate) fn set_host_up(&self, host: &Machine, is_up: bool) -> Result<()> {
        let address = (host.address().parse::<std::net::IpAddr>()?, application::PORT).into();
        let up = &mut self.shared.lock().up;
        up.retain(|other| *other != address);
        up.extend(is_up.then_some(address));
        Ok(())
    }

    /// Waits for the outcome of all that the clients have begun, and returns the tally since the previous call.
    pub(crate) fn finish_step(&mut self, hosts: &[Machine]) -> Result<Tally> {
        std::thread::sleep(AFTERMATH);
        self.check_point()?;
        let writes = rows::finished_writes(hosts)?;
        let stored = application::stored_rows(hosts)?;
        let mut tally = std::mem::take(&mut self.shared.lock().tally);
        tally.duration = std::mem::replace(&mut self.step_start, Instant::now()).elapsed();
        self.ledger.count(&writes, &stored, &mut tally);
        Ok(tally)
    }

    /// Waits until each client has counted what happened until now.
    fn check_point(&self) -> Result<()> {
        let now = *self.shared.lock().check_point.insert(Instant::now());
        eventually("the clients have their answers", TIMEOUT, || {
            let state = self.shared.lock();
            let done = state.counted_until.values().filter(|until| **until >= now).count();
            ensure!(done == self.threads.len(), "only {done} of {} have", self.threads.len());
            Ok(())
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.lock().is_stopped = true;
        for thread in self.threads.drain(..) {
            if let Ok(Err(error)) = thread.join() {
                eprintln!("error: a client did not run: {error:#}");
            }
        }
    }
}
