//! Gossip distributes facts among the nodes of a cluster.
//!
//! A fact is something that only one node knows, for example the address of an endpoint on it. This node is the fact's
//! *owner*. The owner announces its facts, and gossip delivers them to every other node. [`overlay_core::cluster::facts`] defines how
//! facts are encoded and merged; this module transports them.
//!
//! # How facts travel
//!
//! The SWIM protocol, which the `foca` crate implements, tells which nodes are members of the cluster and alive. Facts
//! travel between the members in three ways. Each of them repairs what the others miss:
//!
//! - **Push**: when an owner's facts change, it sends the change to all members at once, in UDP datagrams.
//! - **Pull**: the owner numbers its changes. A member that notices a gap in the numbers asks the owner for the missing
//!   changes.
//! - **Anti-entropy**: every few seconds, each node compares hashes of all its facts with those of a random member,
//!   over TCP. Each of the two then sends the facts that the other one lacks.
//!
//! # Who is trusted
//!
//! All datagrams are encrypted with a key that the nodes of the cluster share. A datagram that decrypts therefore comes
//! from a member, but any member can send it in any other member's name. That is why an owner signs its facts. A node
//! accepts facts only with their owner's signature, whoever delivers them. A node signs its datagrams too, so
//! nobody can use up its counters (see `seal`) or outbid its identity for long (see `hearsay`). A malicious member can
//! still declare another one dead, which then announces that it is alive.
//!
//! The TCP connections use mutual TLS, and a node answers only nodes that the intent lists.
//!
//! When a node is removed from the cluster, the others stop showing its facts at once. It can decrypt datagrams until
//! the cluster's key is rotated.
//!
//! # Files
//!
//! A file imports only files that stand above it in this table.
//!
//! | file | does |
//! |---|---|
//! | `keys` | holds the cluster's gossip keys |
//! | `signing` | signs facts and verifies their signatures |
//! | `config` | defines what gossip needs to start |
//! | `snapshot` | defines what gossip shows to the rest of the agent |
//! | `replay` | recognises datagrams that were received before |
//! | `seal` | encrypts and decrypts datagrams |
//! | `wire` | encodes the payload of a datagram |
//! | `hearsay` | identifies members, and decides what this node believes about them |
//! | `membership` | configures and wraps the SWIM library |
//! | `timers` | orders the node's timers |
//! | `messages` | defines the requests and the data of an exchange |
//! | `node` | makes all decisions, as a state machine without sockets and clock |
//! | `ping` | finds out whether datagrams pass to another node |
//! | `exchange` | speaks the anti-entropy protocol over any stream |
//! | `server` | accepts exchanges from other nodes, and limits how many run at a time |
//! | `driver` | connects the state machine with sockets, TLS and the clock |
//!
//! For tests and fuzzing: `samples` makes nodes and facts, `fuzzing` runs an exchange with a hostile peer, `hostile`
//! and `forgery` test what a malicious member can do, `simulation` runs many nodes in simulated time, and `tests` runs
//! a few nodes with real sockets. `hollow` gossips for the hollow members of a benchmark.

mod config;
mod driver;
mod exchange;
#[cfg(any(test, feature = "scaffolding"))]
pub mod fuzzing;
mod hearsay;
#[cfg(any(test, feature = "scaffolding"))]
pub(crate) mod hollow;
mod keys;
mod membership;
mod messages;
mod node;
mod ping;
mod replay;
#[cfg(any(test, feature = "scaffolding"))]
mod samples;
mod seal;
mod server;
mod signing;
#[cfg(test)]
mod simulation;
mod snapshot;
#[cfg(test)]
mod tests;
mod timers;
mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{NodeFact, OwnEndpoints};
use overlay_core::cluster::reachability::Liveness;
use overlayd_kernel::process::tasks;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub use config::{GossipConfig, GossipPeer};
use driver::Driver;
pub use keys::Keys;
use node::push_pull::PUSH_DURATION;

use self::node::{Command, Input};
pub use ping::Pinger;
pub use signing::{FactsKey, Signer};
pub use snapshot::{Counters, Snapshot};

/// A handle to running gossip. Gossip stops when the handle is dropped.
pub struct Gossip {
    addr: SocketAddr,
    commands: mpsc::UnboundedSender<Command>,
    snapshot: watch::Receiver<Arc<Snapshot>>,
    task: JoinHandle<()>,
}

impl Gossip {
    /// Starts to listen and to contact the other nodes. `peers` are the nodes that the intent lists. This node may be
    /// among them.
    ///
    /// # Errors
    /// Gossip cannot listen, for example because another process uses the port.
    pub async fn start(
        config: GossipConfig,
        peers: watch::Receiver<Vec<GossipPeer>>,
    ) -> anyhow::Result<Self> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (driver, tcp, addr, snapshot) =
            Driver::listen(config, peers, inbox, commands.downgrade()).await?;
        let task = tasks::spawn_finite("gossip", driver.run(tcp));
        Ok(Self { addr, commands, snapshot, task })
    }

    /// The address that gossip listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Announces all facts of this node. Only the difference to the previous call is sent, so it is cheap to call this
    /// again with the same facts.
    ///
    /// The first call after a start must pass everything that still holds. The other nodes remember the facts of the
    /// previous boot, and withdraw those that this call does not repeat.
    pub fn announce(&self, node: NodeFact, endpoints: OwnEndpoints) {
        // The driver ends before its handle only if it has panicked, and `stop` reports that.
        let _ = self.commands.send(Command::Input(Input::Announce(Box::new(node), endpoints)));
    }

    /// Tells whether the other nodes' data paths answer. That decides whose facts are shown.
    pub fn set_liveness(&self, liveness: BTreeMap<NodeId, Liveness>) {
        let _ = self.commands.send(Command::Input(Input::Liveness(liveness)));
    }

    /// Returns a way to try the gossip port of other nodes.
    pub fn pinger(&self) -> Pinger {
        Pinger(self.commands.downgrade())
    }

    /// The newest snapshot, and a notification of each change.
    pub fn watch(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.clone()
    }

    /// Tells the other nodes that this one will be back within the time `hold`. Call this before the agent restarts: its data
    /// path keeps running meanwhile. Nothing may be announced afterwards.
    pub async fn leave(&self, hold: Duration) {
        let _ = self.commands.send(Command::Input(Input::Leave(hold)));
        self.wait_until_pushed().await;
    }

    /// Waits until the facts announced so far have been pushed, including all repetitions.
    pub async fn wait_until_pushed(&self) {
        tokio::time::sleep(PUSH_DURATION).await;
    }

    /// Stops all tasks and closes the sockets. The other nodes are not told: unless [`Gossip::leave`] asked them to
    /// wait, they soon treat this node's agent as failed.
    pub async fn stop(self) {
        drop(self.commands);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "gossip has panicked");
        }
    }
}
