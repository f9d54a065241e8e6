//! The clients. They run without a pause from the first step to the last, and never repeat what has failed.
//!
//! | module | contents |
//! |---|---|
//! | `requests`, `connections` | the clients outside, which use `http` and `answer`, and report to `shared` |
//! | `balancer` | asks a host whether it wants clients |
//! | `outcome`, `stops` | count their losses, and apart those that a stopping server has caused |
//! | `posts` | the clients outside that write rows through an application |
//! | `rows` | counts their losses, and those of the writers |

mod answer;
mod balancer;
mod connections;
pub(crate) mod http;
mod outcome;
pub(crate) mod posts;
pub(crate) mod requests;
mod rows;
mod shared;
mod stops;

use std::mem::{replace, take};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use overlay_harness::{Machine, Netns, eventually};

use self::balancer::Balancer;
pub(crate) use self::balancer::HEALTH_PORT;
use self::outcome::Outcome;
use self::rows::Ledger;
use self::shared::Shared;
use crate::application::Application;
use crate::stage::TIMEOUT;
use crate::tally::Tally;

/// Losses in this time after a step still count for it. Nodes need about five seconds to declare another one dead.
const AFTERMATH: Duration = Duration::from_secs(6);

/// Dropping it stops the clients outside.
pub(crate) struct Load {
    applications: &'static [&'static Application],
    /// Whether the clients know only a floating address, and nothing of the hosts.
    is_floating: bool,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Result<()>>>,
    ledger: Ledger,
    step_start: SystemTime,
    /// When a sudden failure has lasted in this step.
    failure: Option<Range<SystemTime>>,
}

impl Load {
    /// Returns when the long connections are open. A floating address gets the clients of all hosts.
    pub(crate) fn start(
        client: &Netns,
        hosts: &[Machine],
        floating: Option<IpAddr>,
        applications: &'static [&Application],
    ) -> Result<Self> {
        let mut load = Self {
            applications,
            is_floating: floating.is_some(),
            shared: Arc::default(),
            threads: Vec::new(),
            ledger: Ledger::default(),
            step_start: SystemTime::now(),
            failure: None,
        };
        let address = |host: &Machine| floating.map_or_else(|| host.address().parse(), Ok);
        load.shared.lock().hosts = hosts.iter().map(address).collect::<Result<_, _>>()?;
        applications.iter().try_for_each(|application| load.set_port(application, Some(application.port)))?;
        load.threads.push(requests::start(client, &load.shared));
        load.threads.extend(connections::start(client, &load.shared));
        for application in applications {
            let ports = application.app_port.map(|port| [port, application.port]);
            load.threads.extend(ports.map(|ports| posts::start(client, &load.shared, application, ports)));
        }
        load.check_point()?;
        Ok(load)
    }

    /// Tells the client whether a host is up, as a load balancer would. Only such hosts get new connections.
    pub(crate) fn set_host_up(&self, host: &Machine, is_up: bool) -> Result<()> {
        if !self.is_floating {
            self.shared.lock().set_host_up(host.address().parse()?, is_up);
        }
        Ok(())
    }

    /// Lets the health check of a host decide whether it is up, until the result is dropped.
    pub(crate) fn follow_health_check(&self, client: &Netns, host: &Machine) -> Result<Option<Balancer>> {
        let address = host.address().parse()?;
        Ok((!self.is_floating).then(|| Balancer::start(client, &self.shared, address)))
    }

    /// Waits until the host is up.
    pub(crate) fn wait_for_host(&self, host: &Machine) -> Result<()> {
        let address: IpAddr = host.address().parse()?;
        eventually("the host passes its health check", TIMEOUT, || {
            ensure!(self.is_floating || self.shared.lock().hosts.contains(&address), "it does not");
            Ok(())
        })
    }

    /// Causes a failure and lets it last, so that the step has an outage.
    pub(crate) fn suffer(&mut self, time: Duration, cause: impl FnOnce() -> Result<()>) -> Result<()> {
        let start = SystemTime::now();
        cause()?;
        std::thread::sleep(time);
        self.failure = Some(start..SystemTime::now());
        Ok(())
    }

    /// Tells the client the application's TCP port, or that it is down. Returns when no request to the former port is left.
    pub(crate) fn set_port(&self, application: &'static Application, port: Option<u16>) -> Result<()> {
        {
            let applications = &mut self.shared.lock().applications;
            applications.retain(|(other, _)| other.name != application.name);
            applications.extend(port.map(|port| (application, port)));
        }
        self.check_point()
    }

    /// The application's TCP port, if it is up.
    pub(crate) fn port(&self, application: &Application) -> Option<u16> {
        self.shared.lock().port(application)
    }

    /// Waits until each of these web servers has answered a request.
    pub(crate) fn wait_until_served_by(&self, containers: &[String]) -> Result<()> {
        eventually("each web server gets clients", TIMEOUT, || {
            let state = self.shared.lock();
            let idle: Vec<_> = containers.iter().filter(|id| !state.have_served.contains(*id)).collect();
            ensure!(idle.is_empty(), "{idle:?} get none");
            Ok(())
        })
    }

    /// Waits for the outcome of all that the clients have begun, and returns the tally since the previous call.
    pub(crate) fn finish_step(&mut self, hosts: &[Machine]) -> Result<Tally> {
        std::thread::sleep(AFTERMATH);
        self.check_point()?;
        let mut tally = Tally::default();
        for application in self.applications {
            let writes = rows::finished_writes(application, hosts)?;
            tally.rows += self.ledger.note(application.name, writes, &mut tally);
            if application.app_port.is_some() {
                let posts = take(&mut self.shared.lock().posts);
                tally.pause = posts::longest_pause(&posts);
                let writes = posts.into_iter().map(|post| (post.id, Some(post.end))).collect();
                tally.posts += self.ledger.note(application.name, writes, &mut tally);
            }
            self.ledger.compare(application.name, &application.stored_rows(hosts)?, &mut tally);
        }
        let stops = stops::since(self.step_start, hosts)?;
        let mut state = self.shared.lock();
        tally.rounds = take(&mut state.rounds);
        tally.duration = replace(&mut self.step_start, SystemTime::now()).elapsed()?;
        tally.outage = self.failure.take().map(|failure| {
            let last = state
                .outcomes
                .iter()
                .filter_map(Outcome::suffered_at)
                .filter(|due| failure.contains(due))
                .max();
            last.and_then(|last| last.duration_since(failure.start).ok()).unwrap_or_default()
        });
        take(&mut state.outcomes).iter().for_each(|outcome| outcome.count(&stops, &mut tally));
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
