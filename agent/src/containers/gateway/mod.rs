//! What comes from the gateway address of each network: DNS, and the checks of backends.
//!
//! The gateway device carries the packets from and to the endpoints of this node. A gateway's MAC address contains the
//! VNI of its network, and an endpoint can't send from another MAC address than its own. So both together identify the
//! container that asks, even if networks have the same subnet.
//!
//! The agent shares the device with the [`standby`], which answers queries while the agent does not.

mod clients;
pub(crate) mod counters;
mod dns;
mod frame;
#[cfg(any(test, feature = "scaffolding"))]
pub mod fuzzing;
mod health;
mod knock;
mod lookups;
mod policy;
mod report;
mod resolver;
mod server;
mod stack;
pub mod standby;
mod upstream;

use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use overlay_core::config::Config;
use overlayd_kernel::process::watchdog::Watchdog;
use overlayd_kernel::tap::Tap;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use self::health::HealthChecks;
pub use self::lookups::{suspect_lookups, try_resolvers};
pub(crate) use self::policy::{Journal, Renewal, resolve_names};
pub(crate) use self::resolver::Live;
use self::resolver::{Resolver, Source};
use self::server::{MAX_FRAME, Server};
use self::standby::{Keeper, News, Port};
use crate::multicast::Reports;
use crate::requests::Request;

/// How long an agent that starts leaves the queries to the standby because Docker has not described all containers.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent that stops waits for the responses of other resolvers.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the gateway addresses.
pub struct Gateway {
    device: String,
    resolver: Arc<Resolver>,
    live: Live,
    requests: mpsc::Sender<Request>,
    standby: Keeper,
    /// Whether the agent has learned what the one before it knew.
    is_informed: bool,
    started: Instant,
    /// Fed with each new state, which the event loop publishes every few seconds. So it starves if either loop hangs.
    watchdog: Watchdog,
}

impl Gateway {
    /// Prepares serving. `requests` leads to the event loop.
    ///
    /// # Errors
    /// The zone in the configuration is not a domain name.
    pub(crate) fn new(
        config: &Config,
        port: Port,
        requests: mpsc::Sender<Request>,
        live: Live,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            device: config.gateway_device.clone(),
            resolver: Arc::new(Resolver::new(live.settings(config), Source::Agent(Box::new(live.clone())))?),
            standby: Keeper::start(config, port, live.clone()),
            live,
            requests,
            is_informed: false,
            started: Instant::now(),
            watchdog: Watchdog::default(),
        })
    }

    /// Serves while this node is in a cluster. When `stop` completes, it leaves the device to the standby, and answers the queries
    /// that it has taken.
    pub(crate) async fn run(mut self, reports: Reports, stop: impl Future<Output = ()>) {
        let mut server = None;
        let serve = async {
            loop {
                let tap = self.open().await;
                info!(device = self.device, "serving the gateway addresses");
                let error =
                    self.serve(server.insert(Server::new(tap, Arc::clone(&self.resolver))), &reports).await;
                info!(%error, device = self.device, "the gateway device is gone");
                server = None;
                self.standby.share(None);
            }
        };
        tokio::select! {
            () = serve => {}
            () = stop => {}
        }
        self.standby.hand_over().await;
        if let Some(server) = &mut server {
            drop(timeout(DRAIN_TIMEOUT, server.finish()).await);
        }
    }

    /// Serves until the device is gone.
    async fn serve(&mut self, server: &mut Server, reports: &Reports) -> std::io::Error {
        let mut checks = HealthChecks::new(self.live.state.clone(), self.requests.clone());
        let mut frame = vec![0; MAX_FRAME];
        self.standby.share(Some(Arc::clone(&server.tap)));
        self.live.state.mark_changed();
        loop {
            let reads = self.is_informed || !self.standby.is_linked();
            tokio::select! {
                received = server.tap.receive(&mut frame), if reads => match received {
                    Ok(length) if reports.take_frame(&frame[..length]) => {}
                    Ok(length) => server.handle(&frame[..length]),
                    Err(error) => return error,
                },
                news = self.standby.news() => match news {
                    News::Frame(frame) if reports.take_frame(&frame) => {}
                    News::Frame(frame) => server.handle(&frame),
                    News::Ping if self.is_informed => self.standby.say_serving(),
                    News::Ping | News::Link => {}
                },
                () = self.live.changed() => {
                    self.watchdog.feed();
                    checks.update(|endpoint| server.stack(endpoint));
                    if !self.is_informed && self.has_caught_up() {
                        self.is_informed = true;
                        self.standby.say_serving();
                    }
                }
            }
        }
    }

    fn has_caught_up(&self) -> bool {
        self.resolver.knowledge().is_some_and(|knowledge| !knowledge.lacks_facts)
            && (self.started.elapsed() > DOCKER_TIMEOUT || self.resolver.knows_all())
    }

    /// Opens the gateway device as soon as it exists. If the standby has it, the agent uses its descriptor.
    async fn open(&mut self) -> Arc<Tap> {
        loop {
            let is_member = self.live.state.borrow_and_update().member.is_some();
            if is_member && if_nametoindex(self.device.as_str()).is_ok() {
                match Tap::open(&self.device).or_else(|error| self.standby.offered_device().ok_or(error)) {
                    Ok(tap) => return Arc::new(tap),
                    Err(_) if self.standby.is_awaited() => {}
                    Err(error) => warn!(error = format!("{error:#}"), "cannot serve the gateway addresses"),
                }
            }
            // Creating the device is one of the steps after which the event loop publishes its state.
            tokio::select! {
                () = self.live.changed() => self.watchdog.feed(),
                _ = self.standby.news() => {}
            }
        }
    }
}
