//! Hollow members, after the idea of Kubemark: workers without hosts, programs or containers, a thousand of which fit into one
//! process. They join, follow a manager, gossip and answer echoes over real sockets. The agent does not use this module.

mod cluster;
mod host;
mod joining;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_api::model::NodeId;
use tokio::runtime::Runtime;

use self::cluster::Cluster;
use self::host::Host;
use crate::follower::IntentLog as _;
use crate::identity::Token;

/// How many members join at a time.
const MAX_JOINING: usize = 8;

/// What hollow members need.
pub struct FleetConfig {
    /// The token for workers.
    pub token: Token,
    /// The manager through which they join.
    pub manager: SocketAddr,
    /// The version that they claim to have.
    pub version: String,
    /// The address of the first one. The others count up, and all must be local in the network namespace.
    pub first_address: Ipv4Addr,
    /// The name of the network of their endpoints.
    pub network: String,
    /// The number of endpoints of each. They become backends of the network's services, in turn.
    pub endpoints: usize,
    /// A folder for the one replica of the intent that they share.
    pub state_dir: PathBuf,
}

/// Hollow members, which are numbered from 0. All methods block.
pub struct Fleet {
    cluster: Arc<Cluster>,
    hosts: Vec<Arc<Host>>,
    runtime: Runtime,
}

impl Fleet {
    /// Lets the first member join, in this thread's network namespace. The cluster must have its agents and its services.
    ///
    /// # Errors
    /// The member cannot join.
    pub fn start(config: FleetConfig) -> Result<Self> {
        let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
        let runtime = Runtime::new()?;
        let (cluster, first) = runtime.block_on(Cluster::enter(config))?;
        Ok(Self { cluster, hosts: vec![first], runtime })
    }

    /// Lets further members join, one in each `interval`.
    ///
    /// # Errors
    /// One cannot join.
    pub fn join(&mut self, count: usize, interval: Duration) -> Result<()> {
        let (first, start) = (self.hosts.len(), tokio::time::Instant::now());
        let join = |number: usize| {
            let cluster = Arc::clone(&self.cluster);
            // Only the runtime's threads are in the namespace.
            let task = self.runtime.spawn(async move {
                tokio::time::sleep_until(start + interval * number as u32).await;
                cluster.join(first + number).await
            });
            async { task.await? }
        };
        let joined: Vec<_> =
            self.runtime.block_on(stream::iter(0..count).map(join).buffered(MAX_JOINING).try_collect())?;
        self.hosts.extend(joined);
        Ok(())
    }

    /// The addresses of some members.
    pub fn addresses(&self, members: Range<usize>) -> Vec<IpAddr> {
        self.hosts[members].iter().map(|host| host.node.addr).collect()
    }

    /// Cuts the power of some members, or restores it. Their TCP ports stay open, so the network must drop those packets.
    pub fn set_power(&self, members: Range<usize>, is_on: bool) {
        let hosts = &self.hosts[members];
        hosts.iter().for_each(|host| host.has_power.send_modify(|power| *power = is_on));
        let nodes: Vec<NodeId> = hosts.iter().map(|host| host.node.id).collect();
        if is_on {
            nodes.into_iter().for_each(|node| self.cluster.gossip.crowd().boot(node));
        } else {
            self.cluster.gossip.crowd().kill(&nodes);
        }
    }

    /// When an agent has last sent a client's packet to one of these members.
    pub fn last_client(&self, members: Range<usize>) -> Option<Instant> {
        self.hosts[members].iter().filter_map(|host| *host.last_client.lock()).max()
    }

    /// How many members follow no manager.
    pub fn without_manager(&self) -> usize {
        self.hosts.iter().filter(|host| !*host.follows.lock()).count()
    }

    /// How often an agent has declared a living member down.
    pub fn false_verdicts(&self) -> usize {
        self.cluster.gossip.crowd().false_verdicts()
    }

    /// The leader's host name, and the term of the managers' Raft group.
    ///
    /// # Errors
    /// No leader answers.
    pub fn leader(&self) -> Result<(String, u64)> {
        let cluster = Arc::clone(&self.cluster);
        let status =
            self.runtime.block_on(self.runtime.spawn(async move { cluster.follower.read().await }))??;
        Ok((self.cluster.intent().hostname(status.leader), status.term))
    }
}
