//! Lets new connections wait while containers are replaced. The agent of their host does that, as long as this command renews the
//! hold. A hold that cannot be had fails no command: clients are refused then, and a warning says so.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::{EndpointId, Name, Seconds};
use overlay_api::text::list;
use overlay_api::{HOLD_TIME, HoldAction, HoldRequest, HoldState, routes};
use overlay_deploy::compose::ComposeContainer;

use super::clients::Clients;
use super::count;
use super::hosts::Host;
use crate::client::Client;
use crate::commands::wait::confirm_latest;
use crate::error::{Error, failure};

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long open requests may take to end. New clients wait meanwhile, and Linux 6.1 repeats no SYN between 7 and 15 s.
const REQUEST_TIME: Duration = Duration::from_secs(5);

/// How long the managers may take to give the addresses to another node.
const GRANT_TIME: Duration = Duration::from_secs(10);

/// A hold of the containers of one service on one host. It ends when it is dropped, and soon after this process is killed.
pub(super) struct Hold {
    /// What users call the containers.
    containers: String,
    endpoints: Vec<EndpointId>,
    began: Instant,
    /// The lease, or `None` once the hold is known to have ended.
    lease: Option<Lease>,
}

/// The hold at one agent.
struct Lease {
    host: Arc<Host>,
    name: Name,
    /// The sender whose drop ends the renewing thread.
    _running: Sender<()>,
}

impl Hold {
    /// Begins a hold, and waits until SYNs go unanswered and open requests have ended. `None` if nothing is held.
    pub(super) fn begin(
        clients: Clients<'_>,
        host: &Arc<Host>,
        containers: &[&ComposeContainer],
    ) -> Result<Option<Self>, Error> {
        let mut endpoints = Vec::new();
        for container in containers {
            endpoints.extend(host.endpoints(&container.id)?.iter().map(|endpoint| endpoint.id));
        }
        let Some(first) = endpoints.first() else { return Ok(None) };
        let name = Name::fit(&format!("compose-{}-{}", std::process::id(), first.short()));
        let containers = list(&Vec::from_iter(containers.iter().map(|it| it.name())), 5);
        let mut hold = Self { containers, endpoints, began: Instant::now(), lease: None };
        let lease = match hold.lease_at(host, name, HoldAction::Begin) {
            Ok(Some(lease)) => lease,
            Ok(None) => return Ok(None),
            Err(error @ Error::Api(_)) => {
                hold.warn(clients, &error.to_string());
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        clients.reporter.say(&host.name, format!("new connections to {} wait", hold.containers));
        hold.await_requests(clients, &lease)?;
        hold.lease = Some(lease);
        Ok(Some(hold))
    }

    fn await_requests(&self, clients: Clients<'_>, lease: &Lease) -> Result<(), Error> {
        let mut has_told = false;
        loop {
            // The handshakes that were under way end meanwhile.
            thread::sleep(POLL_INTERVAL);
            let open =
                lease.host.agent().call(routes::INSPECT_HOLD.request(lease.name.as_str()))?.open_requests;
            let waited = self.began.elapsed();
            if open == 0 || waited >= REQUEST_TIME {
                return Ok(());
            }
            if waited > REQUEST_TIME / 3 && !std::mem::replace(&mut has_told, true) {
                let text = format!("waiting for {} of {}", count(open, "request"), self.containers);
                clients.reporter.say(&lease.host.name, text);
            }
        }
    }

    /// Moves the hold to another host, with the addresses of its containers. These must have stopped. If that cannot be done, the
    /// hold ends with a warning, and the successors get other addresses.
    pub(super) fn pass_to(&mut self, clients: Clients<'_>, target: &Arc<Host>) -> Result<(), Error> {
        let Some(source) = self.lease.take_if(|lease| lease.host.name != target.name) else { return Ok(()) };
        match self.hand_over(&source, target) {
            Ok(Some(lease)) => self.lease = Some(lease),
            Ok(None) => self.warn_of_end(clients),
            Err(error @ Error::Ssh { .. }) => return Err(error),
            Err(error) => self.warn(clients, &error.to_string()),
        }
        Ok(())
    }

    /// Moves the hold and its addresses to `target`, and returns the new lease. Both hosts show the endpoints while the addresses
    /// belong to neither. `None` if the hold has ended.
    fn hand_over(&self, source: &Lease, target: &Arc<Host>) -> Result<Option<Lease>, Error> {
        let Some(lease) = self.lease_at(target, source.name.clone(), HoldAction::Adopt)? else {
            return Ok(None);
        };
        if !source.change(HoldAction::GiveUp)?.is_active {
            return Ok(None);
        }
        let deadline = Instant::now() + GRANT_TIME;
        loop {
            let state = lease.change(HoldAction::Renew)?;
            if !state.is_active {
                return Ok(None);
            }
            if state.has_addresses {
                // The source must go on until all nodes know that. One that does not answer is not worth a longer pause.
                confirm_latest(target.agent(), Duration::ZERO, &mut std::io::sink()).ok();
                return Ok(Some(lease));
            }
            if Instant::now() > deadline {
                let cause = format!("the managers have not given the addresses to {}", target.name);
                return Err(failure(cause, "`overlayctl doctor` looks for the cause"));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// How long its first clients have waited.
    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    /// Lets the clients in. The hold ends by itself if the agent cannot be told, so that is no failure.
    pub(super) fn release(mut self, clients: Clients<'_>) {
        let Some(lease) = self.lease.take() else { return };
        let host = Arc::clone(&lease.host);
        // A hold that has ended never comes back, so one that still exists has had no gap.
        let state = change(&client_with_timeout(&host), &lease.name, HoldAction::Renew);
        drop(lease);
        match state {
            Ok(state) if state.is_active => {
                let pause = self.age().as_secs_f32();
                let text = format!("new connections to {} have waited for {pause:.1} s", self.containers);
                clients.reporter.say(&host.name, text);
            }
            Ok(_) => self.warn_of_end(clients),
            Err(error) => {
                self.warn_of_gap(clients, &format!("it is not known whether they have waited: {error}"));
            }
        }
    }

    /// Begins or adopts the hold at a host, for the rest of its time. `None` if the host finds none of the endpoints.
    fn lease_at(&self, host: &Arc<Host>, name: Name, action: HoldAction) -> Result<Option<Lease>, Error> {
        let mut request = HoldRequest::new(name, action);
        let rest = HOLD_TIME.duration().saturating_sub(self.began.elapsed()).as_secs_f32().ceil();
        request.endpoints = self.endpoints.clone();
        request.limit = Some(Seconds(rest as u32));
        if !host.agent().call(routes::CHANGE_HOLD.request(&request))?.is_active {
            return Ok(None);
        }
        let (running, stop) = mpsc::channel();
        let agent = client_with_timeout(host);
        let name = request.name.clone();
        thread::spawn(move || {
            while stop.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The next attempt may still be in time. If not, `release` finds that the hold has ended.
                change(&agent, &name, HoldAction::Renew).ok();
            }
        });
        Ok(Some(Lease { host: Arc::clone(host), name: request.name, _running: running }))
    }

    fn warn(&self, clients: Clients<'_>, cause: &str) {
        clients.reporter.warn(format!("connections to {} may fail meanwhile: {cause}", self.containers));
    }

    fn warn_of_end(&self, clients: Clients<'_>) {
        let cause = if self.age() >= HOLD_TIME.duration() {
            format!("they wait for at most {HOLD_TIME}")
        } else {
            format!(
                "they stopped waiting, because the agent has restarted, or has not heard from this command for {}",
                HoldRequest::LEASE
            )
        };
        self.warn_of_gap(clients, &cause);
    }

    fn warn_of_gap(&self, clients: Clients<'_>, cause: &str) {
        clients.reporter.warn(format!("connections to {} may have failed: {cause}", self.containers));
    }
}

impl Lease {
    fn change(&self, action: HoldAction) -> Result<HoldState, Error> {
        change(self.host.agent(), &self.name, action)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        change(&client_with_timeout(&self.host), &self.name, HoldAction::Release).ok();
    }
}

/// Sends an action for a hold to an agent. The request never waits behind the host's other commands.
fn change(agent: &Client, name: &Name, action: HoldAction) -> Result<HoldState, Error> {
    agent.call(routes::CHANGE_HOLD.request(&HoldRequest::new(name.clone(), action)))
}

/// A client of the host's agent that gives a request up while the lease still lasts.
fn client_with_timeout(host: &Host) -> Client {
    host.agent().with_timeout(HoldRequest::LEASE.duration() / 2)
}
