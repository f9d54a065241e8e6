//! What comes from the gateway address of each network: DNS, and the checks of backends.
//!
//! The gateway device carries the packets from and to the endpoints of this node. A gateway's MAC address contains the
//! VNI of its network, and an endpoint can't send from another MAC address than its own. So both together identify the
//! container that asks, even if networks have the same subnet.

mod dns;
mod frame;
pub mod fuzzing;
mod health;
mod resolver;
mod stack;
mod upstream;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use overlay::config::Config;
use overlay_abi::gateway_port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::dns::Response;
use self::frame::Request;
use self::health::HealthChecks;
use self::resolver::Resolver;
use self::stack::{Connection, Listener, Stack};
use crate::eventloop;
use crate::kernel::tap::Tap;
use crate::state::AgentState;

/// The largest frame that an endpoint can send.
const MAX_FRAME: usize = 1 << 16;
/// The ports that answer DNS queries.
const DNS_PORTS: [u16; 2] = [gateway_port::DNS, gateway_port::DOCKER_DNS];
/// The number of TCP connections with queries to each port, in each network.
const TCP_CLIENTS: usize = 16;
/// A TCP connection ends if the next query does not arrive for this time.
const TCP_IDLE: Duration = Duration::from_secs(2);

/// Serves the gateway addresses.
pub struct Gateway {
    device: String,
    resolver: Arc<Resolver>,
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<eventloop::Request>,
}

/// The TCP/IP stacks of the networks that need one, by VNI.
type Stacks = HashMap<u32, RunningStack>;

struct RunningStack {
    gateways: Vec<IpAddr>,
    stack: Arc<Stack>,
    /// They end when this is dropped.
    _tasks: JoinSet<()>,
}

impl Gateway {
    /// Prepares serving. `state` is the state that the event loop publishes, and `requests` leads to the event loop.
    ///
    /// # Errors
    /// The zone in the configuration is not a domain name.
    pub fn new(
        config: &Config,
        state: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<eventloop::Request>,
    ) -> anyhow::Result<Self> {
        let resolver = Arc::new(Resolver::new(config, state.clone())?);
        Ok(Self { device: config.gateway_device.clone(), resolver, state, requests })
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
                    _ => {
                        if let Some(stack) = self.stack(&mut stacks, request.vni, &tap) {
                            stack.receive(request.source, request.client, request.packet.to_vec());
                        }
                    }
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
        }
    }

    /// Answers a query over UDP.
    fn answer(&self, request: &Request<'_>, port: u16, query: &[u8], tap: &Arc<Tap>) {
        let response = self.resolver.respond(request.vni, request.client, port, query);
        let Some(mut response) = response else { return };
        if response.forward.is_none() {
            return respond(request, &response, tap);
        }
        let (resolver, tap, request) =
            (Arc::clone(&self.resolver), Arc::clone(tap), request.without_payload());
        tokio::spawn(async move {
            resolver.complete(&mut response).await;
            respond(&request, &response, &tap);
        });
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
            for port in DNS_PORTS.into_iter().cycle().take(DNS_PORTS.len() * TCP_CLIENTS) {
                // It listens before the stack gets its first packet, which may open a connection.
                let listener = stack.listen(port);
                let (stack, resolver) = (Arc::clone(&stack), Arc::clone(&self.resolver));
                tasks.spawn(answer_over_tcp(vni, port, stack, listener, resolver));
            }
            tasks.spawn(Arc::clone(&stack).run());
            stacks.insert(vni, RunningStack { gateways, stack, _tasks: tasks });
        }
        stacks.get(&vni).map(|running| Arc::clone(&running.stack))
    }
}

fn respond(request: &Request<'_>, response: &Response, tap: &Tap) {
    if response.is_premature() {
        return;
    }
    if let Some(frame) = response.to_udp().and_then(|message| request.respond(&message)) {
        tap.send(&frame);
    }
}

/// Serves one client after the other.
async fn answer_over_tcp(
    vni: u32,
    port: u16,
    stack: Arc<Stack>,
    mut listener: Listener,
    resolver: Arc<Resolver>,
) {
    loop {
        if let Ok(mut client) = listener.accept().await {
            while answer_next(vni, port, &mut client, &resolver).await.is_ok() {}
        }
        listener = stack.listen(port);
    }
}

/// Answers the next query of a connection. Each message follows its length (RFC 1035, section 4.2.2).
async fn answer_next(vni: u32, port: u16, client: &mut Connection, resolver: &Resolver) -> io::Result<()> {
    let query = tokio::time::timeout(TCP_IDLE, async {
        let mut query = vec![0; client.read_u16().await?.into()];
        client.read_exact(&mut query).await.map(|_| query)
    });
    let query = query.await??;
    let mut response = resolver.respond(vni, client.mac, port, &query).ok_or(io::ErrorKind::InvalidData)?;
    resolver.complete(&mut response).await;
    if response.is_premature() {
        return Ok(());
    }
    let message = response.message.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    client.write_all(&[&length.to_be_bytes(), &*message].concat()).await
}
