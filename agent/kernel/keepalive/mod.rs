//! Sends keepalives for the connections of an endpoint, and resets them, without touching its sockets.
//!
//! Both need a connection's sequence numbers, which only the container's kernel has. It shows them in its answer to a challenge. So this
//! works without `CONFIG_INET_DIAG_DESTROY`, and leaves alone the connections whose packets do not go to the gateway.
//!
//! | module | does |
//! |---|---|
//! | `frames` | writes and reads the frames |

mod frames;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use etherparse::TcpHeader;
use overlay_abi::gateway_mac;
use overlay_api::model::{Ports, Protocol, Vni};
use overlay_core::cluster::model::{Attachment, NetnsRef};
use overlay_core::datapath::egress::{Probing, Step};
use overlay_core::diagnosis::doctor::{Phase, TcpSocket};
use socket2::{Domain, Socket, Type};
use tokio::task::spawn_blocking;

pub(crate) use self::frames::introduction;
use self::frames::{Ends, Link};
use crate::capture::{self, PacketSocket};
use crate::sock_diag::Tables;
use crate::{netns, ports};

/// How many connections are challenged at once.
const BATCH: usize = 256;
/// How long their answers may take.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// Enough for all headers of a segment.
const HEADERS_LEN: usize = 160;

/// Selects connections by their protocol, the endpoint's own end, and the other end.
pub type Filter = Arc<dyn Fn(Protocol, SocketAddr, SocketAddr) -> bool + Send + Sync>;

/// Some connections between one endpoint and the outside.
#[derive(Clone)]
pub struct Connections {
    netns: NetnsRef,
    host_ifname: String,
    link: Link,
    filter: Filter,
}

/// Packet sockets on both ends of an endpoint's veth pair.
struct Wire {
    link: Link,
    host_end: Socket,
    far_end: PacketSocket,
}

impl Connections {
    /// Those that the filter selects, of an endpoint in the network `vni`.
    pub fn new(attachment: &Attachment, host_ifname: String, vni: Vni, filter: Filter) -> Self {
        let link = Link { endpoint: attachment.endpoint.mac.bytes(), gateway: gateway_mac(vni.get()) };
        Self { netns: attachment.netns.clone(), host_ifname, link, filter }
    }

    /// Lists those of TCP.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel lacks `CONFIG_INET_TCP_DIAG`.
    pub async fn tcp(&self) -> Result<Vec<TcpSocket>> {
        let filter = Arc::clone(&self.filter);
        netns::run_in(&self.netns, move || {
            let mut found = Vec::new();
            Tables::read()?.connections(|socket| {
                if socket.phase != Phase::Unclosed && filter(Protocol::Tcp, socket.own, socket.other) {
                    found.push(*socket);
                }
            })?;
            Ok(found)
        })
        .await
    }

    /// Takes the next step for each TCP connection that awaits one. Returns whether any of them is still open.
    ///
    /// # Errors
    /// The endpoint is gone, or the kernel refuses.
    pub async fn probe_tcp(&self, probing: &mut Probing) -> Result<bool> {
        let mut sockets = self.tcp().await?;
        sockets.retain(|socket| probing.awaits(socket.id));
        if sockets.is_empty() {
            return Ok(false);
        }
        let mut round = probing.clone();
        *probing = self
            .on_wire(move |wire| {
                sockets.chunks(BATCH).try_for_each(|batch| wire.probe(batch, &mut round))?;
                Ok(round)
            })
            .await?;
        Ok(true)
    }

    /// Sends a keepalive for each UDP socket that has a fixed peer. Returns whether there is any.
    ///
    /// # Errors
    /// The endpoint is gone, or the kernel refuses.
    pub async fn probe_udp(&self) -> Result<bool> {
        let mut sockets = netns::run_in(&self.netns, || Ok(ports::connections()?)).await?;
        sockets.retain(|it| it.protocol == Ports::UDP && (self.filter)(Protocol::Udp, it.own, it.other));
        if sockets.is_empty() {
            return Ok(false);
        }
        self.on_wire(move |wire| {
            for socket in sockets {
                wire.far_end.send(&wire.link.udp_keepalive(Ends { own: socket.own, other: socket.other }))?;
            }
            Ok(true)
        })
        .await
    }

    /// Sends a reset to the other end of each TCP connection. The endpoint's sockets stay open.
    ///
    /// # Errors
    /// The endpoint is gone, or the kernel refuses.
    pub async fn reset_others(&self) -> Result<()> {
        let sockets = self.tcp().await?;
        self.on_wire(move |wire| {
            for batch in sockets.chunks(BATCH) {
                for (ends, ack) in wire.challenge(batch.iter().map(Ends::of).collect())? {
                    wire.far_end.send(&wire.link.reset_to_other(ends, &ack))?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Tells the other ends of these UDP flows that the port is closed. Each is the endpoint's own end and the other one.
    ///
    /// # Errors
    /// The endpoint is gone, or the kernel refuses.
    pub async fn refuse_udp(&self, flows: Vec<(SocketAddr, SocketAddr)>) -> Result<()> {
        self.on_wire(move |wire| {
            for (own, other) in flows {
                wire.far_end.send(&wire.link.port_unreachable(Ends { own, other }))?;
            }
            Ok(())
        })
        .await
    }

    /// The work gets a thread, because it waits for answers, and because closing a packet socket blocks.
    async fn on_wire<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Wire) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let far_end =
            PacketSocket::open(&self.host_ifname, &self.netns).await?.context("the interface is gone")?;
        let host_end = Socket::new(Domain::PACKET, Type::RAW, None)?;
        capture::bind(&host_end, nix::net::if_::if_nametoindex(self.host_ifname.as_str())?, 0)?;
        let wire = Wire { link: self.link, host_end, far_end };
        spawn_blocking(move || work(&wire)).await?
    }
}

impl Wire {
    fn probe(&self, sockets: &[TcpSocket], probing: &mut Probing) -> Result<()> {
        let mut acks = self.challenge(sockets.iter().map(Ends::of).collect())?;
        for socket in sockets {
            let Some(ack) = acks.remove(&Ends::of(socket)) else { continue };
            match probing.step(
                socket.id,
                socket.other.ip(),
                socket.seen_at.saturating_sub(socket.since_heard),
            ) {
                Step::Keepalive => {
                    self.far_end.send(&self.link.keepalive(Ends::of(socket), ack, in_flight(socket)))?;
                }
                Step::Reset => drop(self.host_end.send(&self.link.reset(Ends::of(socket), &ack))?),
            }
        }
        Ok(())
    }

    /// Returns a recent ACK of each connection that answers.
    fn challenge(&self, mut awaited: BTreeSet<Ends>) -> Result<BTreeMap<Ends, TcpHeader>> {
        for ends in &awaited {
            self.host_end.send(&self.link.challenge(*ends))?;
        }
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut acks = BTreeMap::new();
        let mut frame = [0; HEADERS_LEN];
        while !awaited.is_empty() {
            let time_left = deadline.saturating_duration_since(Instant::now());
            match self.far_end.receive(&mut frame)? {
                Some(received) => {
                    let ack = frame.get(..received.length).and_then(|frame| self.link.read_ack(frame));
                    acks.extend(ack.filter(|(ends, _)| awaited.remove(ends)));
                }
                None => self.far_end.wait(time_left)?,
            }
            if time_left.is_zero() {
                break;
            }
        }
        Ok(acks)
    }
}

/// At least as many sequence numbers as are sent and not acknowledged. A SYN and a FIN take one each, but do not count as sent.
fn in_flight(socket: &TcpSocket) -> u32 {
    socket.pending.min((socket.sent + 2).saturating_sub(socket.acked)) as u32
}
