//! Handles the frames of the gateway device: it answers DNS queries, and passes all else to the endpoint's TCP/IP stack.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_abi::gateway_port;
use overlayd_kernel::process::tasks;
use overlayd_kernel::tap::Tap;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::clients::ClientId;
use super::dns::{Transport, read_message, write_message};
use super::frame::Request;
use super::resolver::{Answer, Origin, Resolver};
use super::stack::{Listener, Stack};

/// The largest frame that an endpoint can send.
pub(super) const MAX_FRAME: usize = 1 << 16;
/// The ports that answer DNS queries.
const DNS_PORTS: [u16; 2] = [gateway_port::DNS, gateway_port::DOCKER_DNS];
/// A TCP connection ends if the next query does not arrive for this time.
const TCP_IDLE: Duration = Duration::from_secs(2);

/// Serves one gateway device.
pub(super) struct Server {
    pub(super) tap: Arc<Tap>,
    resolver: Arc<Resolver>,
    /// The TCP/IP stacks of the endpoints that need one.
    stacks: HashMap<ClientId, RunningStack>,
    /// The queries over UDP that wait for their responses.
    waiting: JoinSet<()>,
}

struct RunningStack {
    gateways: Vec<IpAddr>,
    stack: Arc<Stack>,
    /// They end when this is dropped.
    tasks: JoinSet<()>,
}

impl Server {
    pub(super) fn new(tap: Arc<Tap>, resolver: Arc<Resolver>) -> Self {
        Self { tap, resolver, stacks: HashMap::new(), waiting: JoinSet::new() }
    }

    /// Serves with another descriptor and resolver. The queries over UDP that it has taken are still answered.
    pub(super) fn continue_with(&mut self, tap: Arc<Tap>, resolver: Arc<Resolver>) -> &mut Self {
        self.tap = tap;
        self.resolver = resolver;
        self.stacks = HashMap::new();
        self
    }

    pub(super) fn handle(&mut self, frame: &[u8]) {
        let Some(request) = Request::parse(frame) else { return };
        match &request.datagram {
            Some(datagram) if DNS_PORTS.contains(&datagram.destination_port) => {
                self.answer(&request, datagram.destination_port, datagram.payload);
            }
            _ => self.receive(&request),
        }
    }

    /// Whether the frame is a whole query, of a client about which all is known.
    pub(super) fn can_answer(&self, frame: &[u8]) -> bool {
        Request::parse(frame).is_some_and(|Request { vni, client, datagram, .. }| {
            datagram.is_some_and(|it| DNS_PORTS.contains(&it.destination_port))
                && self.resolver.knows((vni, client))
        })
    }

    /// Waits until the queries over UDP have their responses.
    pub(super) async fn finish(&mut self) {
        while self.waiting.join_next().await.is_some() {}
    }

    /// Answers a query over UDP.
    fn answer(&mut self, request: &Request<'_>, port: u16, query: &[u8]) {
        let origin = Origin { client: (request.vni, request.client), port, transport: Transport::Udp };
        match self.resolver.answer(origin, query) {
            Some(Answer::Now(message)) => respond(request, &message, &self.tap),
            Some(Answer::Later(permit)) => {
                let resolver = Arc::clone(&self.resolver);
                let tap = Arc::clone(&self.tap);
                let request = request.without_payload();
                let query = query.to_vec();
                while self.waiting.try_join_next().is_some() {}
                self.waiting.spawn(async move {
                    if let Some(message) = resolver.answer_later(origin, &query, permit).await {
                        respond(&request, &message, &tap);
                    }
                });
            }
            None => {}
        }
    }

    /// Passes a packet to the TCP/IP stack of its endpoint. Each connection for queries gets a socket when its SYN comes.
    fn receive(&mut self, request: &Request<'_>) {
        let client = (request.vni, request.client);
        let Some(stack) = self.stack(client) else { return };
        if let Some(port) = request.syn_to.filter(|port| DNS_PORTS.contains(port))
            && let Some(RunningStack { tasks, .. }) = self.stacks.get_mut(&client)
        {
            let Some(permit) = self.resolver.admit_connection(client) else { return };
            let origin = Origin { client, port, transport: Transport::Tcp };
            let serve = answer_over_tcp(origin, stack.listen(port), Arc::clone(&self.resolver));
            while tasks.try_join_next().is_some() {}
            tasks.spawn(async move { drop((serve.await, permit)) });
        }
        stack.receive(request.packet.to_vec());
    }

    /// Returns the TCP/IP stack of an endpoint, which is made when it is needed first.
    pub(super) fn stack(&mut self, endpoint @ (vni, mac): ClientId) -> Option<Arc<Stack>> {
        let intent = self.resolver.intent()?;
        let stacks = &mut self.stacks;
        let network = intent.network_with_vni(vni)?;
        let gateways: Vec<_> = network.subnets.iter().map(|subnet| subnet.gateway).collect();
        if stacks.get(&endpoint).is_none_or(|running| running.gateways != gateways) {
            stacks.retain(|_, running| !running.stack.is_unused());
            let stack = Arc::new(Stack::new(vni, mac, gateways.iter().copied(), Arc::clone(&self.tap)));
            let mut tasks = JoinSet::new();
            tasks.spawn(tasks::endless("gateway stack", Arc::clone(&stack).run()));
            stacks.insert(endpoint, RunningStack { gateways, stack, tasks });
        }
        stacks.get(&endpoint).map(|running| Arc::clone(&running.stack))
    }
}

fn respond(request: &Request<'_>, message: &[u8], tap: &Tap) {
    for frame in request.respond(message).into_iter().flatten() {
        tap.send(&frame);
    }
}

/// Answers the queries of one connection, until it ends or is idle.
async fn answer_over_tcp(origin: Origin, listener: Listener, resolver: Arc<Resolver>) -> io::Result<()> {
    let mut connection = timeout(TCP_IDLE, listener.accept()).await??;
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
