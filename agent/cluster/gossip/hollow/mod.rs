//! The gossip of many hollow members, as the real agents among them get it. The members share one copy of all facts, and so need
//! not talk to each other.
//!
//! | file | does |
//! |---|---|
//! | `crowd` | holds the members, lets them die and return, and decides what they announce |
//! | `facts` | pushes their facts, and answers pulls and exchanges |
//! | `swim` | answers probes, and sends each agent its share of all probes and updates |
//! | `swim_state` | holds the members' states, and the updates that are still to be sent |

mod crowd;
mod facts;
mod swim;
mod swim_state;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::Endpoint;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

pub(crate) use self::crowd::Crowd;
use super::exchange::{EXCHANGE_TIMEOUT, NodeHandle};
use super::node::{Command, SYNC_INTERVAL_MS};
use super::seal::MAX_DATAGRAM;
use super::server::ExchangeServer;
use super::{GossipPeer, Keys, Signer, driver};
use crate::identity::Credentials;
use crate::listen;

/// The resolution of the members' timers.
const TICK: Duration = Duration::from_millis(20);

/// Connects the members with their sockets. Its tasks end with the runtime.
pub(crate) struct HollowGossip {
    crowd: Arc<Mutex<Crowd>>,
    agents: watch::Sender<Vec<GossipPeer>>,
    commands: mpsc::UnboundedSender<Command>,
}

impl HollowGossip {
    /// Starts without members. `agents` are the real nodes.
    pub(crate) fn start(intent: &Intent, agents: Vec<GossipPeer>) -> Option<Self> {
        let keys = Keys::from_intent(&intent.cluster.as_ref()?.gossip)?;
        let crowd = Arc::new(Mutex::new(Crowd::new(keys, &agents)));
        let (commands, inbox) = mpsc::unbounded_channel();
        tokio::spawn(run(Arc::clone(&crowd), inbox));
        for agent in &agents {
            tokio::spawn(start_exchanges(
                Arc::clone(&crowd),
                agent.clone(),
                NodeHandle::new(commands.downgrade()),
            ));
        }
        Some(Self { crowd, agents: watch::Sender::new(agents), commands })
    }

    /// Starts the gossip of a member that has joined.
    pub(crate) fn add(
        &self,
        node: &Node,
        signer: Signer,
        credentials: &Arc<Credentials>,
        endpoints: Vec<Endpoint>,
    ) -> io::Result<()> {
        let (id, addr) = (node.id, SocketAddr::new(node.addr, node.gossip_port));
        let handle = NodeHandle::new(self.commands.downgrade());
        tokio::spawn(
            ExchangeServer::new(Arc::clone(credentials), handle, self.agents.subscribe())
                .run(listen::tcp(addr)?),
        );
        let socket = Arc::new(listen::udp(addr)?);
        self.crowd().add(node, signer, Arc::clone(credentials), Arc::clone(&socket), endpoints);
        let crowd = Arc::clone(&self.crowd);
        tokio::spawn(async move {
            let mut buffer = [0; MAX_DATAGRAM];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                crowd.lock().receive(id, &mut buffer[..length], from);
            }
        });
        Ok(())
    }

    pub(crate) fn crowd(&self) -> MutexGuard<'_, Crowd> {
        self.crowd.lock()
    }
}

async fn run(crowd: Arc<Mutex<Crowd>>, mut inbox: mpsc::UnboundedReceiver<Command>) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => crowd.lock().tick(),
            Some(Command::Exchange(request)) = inbox.recv() => crowd.lock().exchange(request),
        }
    }
}

/// Each member chooses among all others, so an agent is chosen as often as it chooses.
async fn start_exchanges(crowd: Arc<Mutex<Crowd>>, agent: GossipPeer, handle: NodeHandle) {
    loop {
        sleep(Duration::from_millis(rand::random_range(SYNC_INTERVAL_MS))).await;
        let credentials = crowd.lock().any_member().map(|member| Arc::clone(&member.credentials));
        if let Some(credentials) = credentials {
            drop(timeout(EXCHANGE_TIMEOUT, driver::initiate(&credentials, &agent, &handle)).await);
        }
    }
}
