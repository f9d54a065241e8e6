//! What comes from the gateway address of each network: DNS, and the checks of backends.
//!
//! The gateway device carries the packets from and to the endpoints of this node. A gateway's MAC address contains the
//! VNI of its network, and an endpoint can't send from another MAC address than its own. So both together identify the
//! container that asks, even if networks have the same subnet.

mod clients;
pub(crate) mod counters;
mod dns;
mod frame;
pub mod fuzzing;
mod health;
mod report;
mod resolver;
mod stack;
mod upstream;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use overlay_abi::gateway_port;
use overlay_core::config::Config;
use overlay_core::containers::names::DockerContainers;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use self::dns::{Transport, read_message, write_message};
use self::frame::Request;
use self::health::HealthChecks;
use self::resolver::{Answer, Origin, Resolver};
use self::stack::{Listener, Stack};
pub use self::upstream::try_resolvers;
use overlayd_kernel::process::watchdog::Watchdog;
use overlayd_kernel::tap::Tap;

use crate::datapath::events::Events;
use crate::eventloop;
use crate::node::state::AgentState;

/// The largest frame that an endpoint can send.
const MAX_FRAME: usize = 1 << 16;
/// The ports that answer DNS queries.
const DNS_PORTS: [u16; 2] = [gateway_port::DNS, gateway_port::DOCKER_DNS];
/// A TCP connection ends if the next query does not arrive for this time.
const TCP_IDLE: Duration = Duration::from_secs(2);

/// Serves the gateway addresses.
pub struct Gateway {
    device: String,
    resolver: Arc<Resolver>,
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<eventloop::Request>,
    /// Fed with each new state, which the event loop publishes every few seconds. So it starves if either loop hangs.
    watchdog: Watchdog,
}

/// The TCP/IP stacks of the networks that need one, by VNI.
type Stacks = HashMap<u32, RunningStack>;

struct RunningStack {
    gateways: Vec<IpAddr>,
    stack: Arc<Stack>,
    /// They end when this is dropped.
    tasks: JoinSet<()>,
}

impl Gateway {
    /// Prepares serving. `state` is the state that the event loop publishes, `docker` has this host's containers, and
    /// `requests` leads to the event loop.
    ///
    /// # Errors
    /// The zone in the configuration is not a domain name.
    pub fn new(
        config: &Config,
        state: watch::Receiver<Arc<AgentState>>,
        docker: watch::Receiver<Arc<DockerContainers>>,
        requests: mpsc::Sender<eventloop::Request>,
        events: Arc<Events>,
    ) -> anyhow::Result<Self> {
        let resolver = Arc::new(Resolver::new(config, state.clone(), docker, events)?);
        Ok(Self {
            device: config.gateway_device.clone(),
            resolver,
            state,
            requests,
            watchdog: Watchdog::default(),
        })
    }

    /// Serves while this node is in a cluster. Returns when the event loop has ended.
    pub async fn run(mut self) {
        while let Some(tap) = self.open().await {
            info!(device = self.device, "serving the gateway addresses");
            let (tap, mut stacks, mut frame) = (Arc::new(tap), Stacks::new(), vec![0; MAX_FRAME]);
            let mut checks = HealthChecks::new(self.state.clone(), self.requests.clone());
            self.state.mark_changed();
            loop {
                let received = tokio::select! {
                    received = tap.receive(&mut frame) => received,
                    changed = self.state.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        self.watchdog.feed();
                        checks.update(|vni| self.stack(&mut stacks, vni, &tap));
                        continue;
                    }
                };
                let length = match received {
                    Ok(length) => length,
                    Err(error) => {
                        info!(%error, device = self.device, "the gateway device is gone");
                        break;
                    }
                };
                let Some(request) = Request::parse(&frame[..length]) else { continue };
                match &request.datagram {
                    Some(datagram) if DNS_PORTS.contains(&datagram.destination_port) => {
                        self.answer(&request, datagram.destination_port, datagram.payload, &tap);
                    }
                    _ => self.receive(&request, &mut stacks, &tap),
                }
            }
        }
    }

    /// Opens the gateway device as soon as it exists. Returns `None` if the event loop has ended.
    async fn open(&mut self) -> Option<Tap> {
        loop {
            let is_member = self.state.borrow_and_update().member.is_some();
            if is_member && if_nametoindex(self.device.as_str()).is_ok() {
                match Tap::open(&self.device) {
                    Ok(tap) => return Some(tap),
                    Err(error) => warn!(error = format!("{error:#}"), "cannot serve the gateway addresses"),
                }
            }
            // Creating the device is one of the steps after which the event loop publishes its state.
            self.state.changed().await.ok()?;
            self.watchdog.feed();
        }
    }

    /// Answers a query over UDP.
    fn answer(&self, request: &Request<'_>, port: u16, query: &[u8], tap: &Arc<Tap>) {
        let origin = Origin { client: (request.vni, request.client), port, transport: Transport::Udp };
        match self.resolver.answer(origin, query) {
            Some(Answer::Now(message)) => respond(request, &message, tap),
            Some(Answer::Later(permit)) => {
                let (resolver, tap) = (Arc::clone(&self.resolver), Arc::clone(tap));
                let (request, query) = (request.without_payload(), query.to_vec());
                tokio::spawn(async move {
                    if let Some(message) = resolver.answer_later(origin, &query, permit).await {
                        respond(&request, &message, &tap);
                    }
                });
            }
            None => {}
        }
    }

    /// Passes a packet to the TCP/IP stack of its network. Each connection for queries gets a socket when its SYN comes, so no
    /// endpoint can use up those of others.
    fn receive(&self, request: &Request<'_>, stacks: &mut Stacks, tap: &Arc<Tap>) {
        let Some(stack) = self.stack(stacks, request.vni, tap) else { return };
        if let Some(port) = request.syn_to.filter(|port| DNS_PORTS.contains(port))
            && let Some(RunningStack { tasks, .. }) = stacks.get_mut(&request.vni)
        {
            let Some(permit) = self.resolver.admit_connection((request.vni, request.client)) else { return };
            let serve = answer_over_tcp(request.vni, port, stack.listen(port), Arc::clone(&self.resolver));
            while tasks.try_join_next().is_some() {}
            tasks.spawn(async move { drop((serve.await, permit)) });
        }
        stack.receive(request.source, request.client, request.packet.to_vec());
    }

    /// Returns the TCP/IP stack of a network, which is made when it is needed first.
    fn stack(&self, stacks: &mut Stacks, vni: u32, tap: &Arc<Tap>) -> Option<Arc<Stack>> {
        let intent = self.state.borrow().member.as_ref()?.intent();
        let network = intent.networks.values().find(|network| network.vni.get() == vni)?;
        let gateways: Vec<_> = network.subnets.iter().map(|subnet| subnet.gateway).collect();
        if stacks.get(&vni).is_none_or(|running| running.gateways != gateways) {
            // Those of removed networks go at this occasion.
            stacks.retain(|vni, _| intent.networks.values().any(|network| network.vni.get() == *vni));
            let stack = Arc::new(Stack::new(vni, gateways.iter().copied(), Arc::clone(tap)));
            let mut tasks = JoinSet::new();
            tasks.spawn(Arc::clone(&stack).run());
            stacks.insert(vni, RunningStack { gateways, stack, tasks });
        }
        stacks.get(&vni).map(|running| Arc::clone(&running.stack))
    }
}

fn respond(request: &Request<'_>, message: &[u8], tap: &Tap) {
    if let Some(frame) = request.respond(message) {
        tap.send(&frame);
    }
}

/// Answers the queries of one connection, until it ends or is idle.
async fn answer_over_tcp(vni: u32, port: u16, listener: Listener, resolver: Arc<Resolver>) -> io::Result<()> {
    let mut connection = timeout(TCP_IDLE, listener.accept()).await??;
    let origin = Origin { client: (vni, connection.mac), port, transport: Transport::Tcp };
    loop {
        let query = timeout(TCP_IDLE, read_message(&mut connection)).await??;
        let message = match resolver.answer(origin, &query) {
            Some(Answer::Now(message)) => Some(message),
            Some(Answer::Later(permit)) => resolver.answer_later(origin, &query, permit).await,
            None => None,
        };
        if let Some(message) = message {
            write_message(&mut connection, &message).await?;
        }
    }
}
