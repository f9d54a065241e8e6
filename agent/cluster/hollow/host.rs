//! What a hollow member does besides gossip: it exchanges echoes, and follows a manager.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use http_body_util::BodyExt as _;
use overlay_core::cluster::intent::{Position, Revision};
use overlay_core::cluster::model::Node;
use overlay_packet::echo::{self, Echo, EchoKind};
use overlay_packet::vxlan;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{interval, sleep};

use super::cluster::Cluster;
use crate::follower::candidates::rank;
use crate::identity::Credentials;
use crate::listen;
use crate::peers::table::{HISTORY, WATCH};
use crate::peers::wire::HistoryRequest;
use crate::peers::{Server, client};

/// The VXLAN header of an echo.
const HEADER: [u8; vxlan::LEN] = [8, 0, 0, 0, 0, 0, 0, 0];
const ROUND_INTERVAL: Duration = Duration::from_millis(5500);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The host of a hollow member.
pub(super) struct Host {
    pub(super) node: Node,
    pub(super) has_power: watch::Sender<bool>,
    /// When the last VXLAN packet arrived that was no echo.
    pub(super) last_client: Mutex<Option<Instant>>,
    pub(super) follows: Mutex<bool>,
    credentials: Arc<Credentials>,
    _server: Server,
}

impl Host {
    pub(super) fn start(
        node: Node,
        credentials: Arc<Credentials>,
        server: Server,
        cluster: &Arc<Cluster>,
    ) -> Result<Arc<Self>> {
        let socket = listen::udp(SocketAddr::new(node.addr, node.data_port))?;
        let (last_client, follows) = Default::default();
        let host = Arc::new(Self {
            node,
            has_power: watch::Sender::new(true),
            last_client,
            follows,
            credentials,
            _server: server,
        });
        tokio::spawn(Arc::clone(&host).echo(socket, cluster.agents.clone()));
        tokio::spawn(Arc::clone(&host).follow_while_on(Arc::clone(cluster)));
        Ok(host)
    }

    /// Sends and answers echoes. A round has only one request, because an agent's programs answer it at no cost to its process.
    async fn echo(self: Arc<Self>, socket: UdpSocket, agents: Vec<SocketAddr>) {
        let request =
            [&HEADER[..], &Echo { kind: EchoKind::Request, id: 1, from: self.node.addr.into() }.frame()]
                .concat();
        let (mut rounds, mut buffer) = (interval(ROUND_INTERVAL), [0; 1500]);
        loop {
            tokio::select! {
                _ = rounds.tick() => {
                    for agent in agents.iter().filter(|_| *self.has_power.borrow()) {
                        drop(socket.try_send_to(&request, *agent));
                    }
                }
                Ok((length, from)) = socket.recv_from(&mut buffer) => {
                    if self.make_reply(&mut buffer[..length]).is_some() {
                        drop(socket.try_send_to(&buffer[..length], (from.ip(), self.node.data_port).into()));
                    }
                }
            }
        }
    }

    fn make_reply(&self, packet: &mut [u8]) -> Option<()> {
        let frame = packet.get_mut(vxlan::LEN..)?.first_chunk_mut::<{ echo::LEN }>()?;
        let Some(Echo { kind, id, .. }) = Echo::read(frame) else {
            *self.last_client.lock() = Some(Instant::now());
            return None;
        };
        let kind = match kind {
            EchoKind::Request => EchoKind::Reply,
            EchoKind::DirectRequest => EchoKind::DirectReply,
            EchoKind::Reply | EchoKind::DirectReply => return None,
        };
        *frame = Echo { kind, id, from: self.node.addr.into() }.frame();
        self.has_power.borrow().then_some(())
    }

    async fn follow_while_on(self: Arc<Self>, cluster: Arc<Cluster>) {
        let mut power = self.has_power.subscribe();
        while power.wait_for(|is_on| *is_on).await.is_ok() {
            tokio::select! {
                () = self.follow(&cluster) => {}
                _ = power.changed() => *self.follows.lock() = false,
            }
        }
    }

    /// Reads a manager's stream without decoding it. As an agent does after its start, it first asks for the whole intent.
    async fn follow(&self, cluster: &Cluster) {
        let (tls, mut has_intent) = (self.credentials.client_config(), false);
        let mut managers = Vec::from_iter(cluster.intent().managers().map(|it| (it.id, it.api_addr())));
        managers.sort_by_key(|(manager, _)| rank(self.node.id, *manager));
        loop {
            for (_, addr) in &managers {
                let history = HistoryRequest { replica: Position::of(&cluster.intent()), was_forked: false };
                drop(client::post(*addr, &tls, HISTORY, &history).await);
                let held = Revision::of(&cluster.intent());
                let path = if has_intent { format!("{WATCH}?held={held}") } else { WATCH.to_string() };
                let Ok(mut body) = client::get(*addr, &tls, &path).await else { continue };
                has_intent = true;
                *self.follows.lock() = true;
                while let Some(Ok(_)) = body.frame().await {}
                *self.follows.lock() = false;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
