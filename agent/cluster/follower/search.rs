//! Finds the managers that have replaced all those of the replica, as while this node was off.
//!
//! The setting `join_managers` and other members only suggest addresses. The node follows one that shows a manager's certificate.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::ManagerHost;
use overlay_core::backoff::Backoff;
use overlay_core::cluster::intent::MAX_MANAGERS;
use overlay_core::cluster::model::Node;
use overlayd_kernel::process::host_names;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::time::timeout;

use super::intent_log::{IntentLog, ManagerLink};
use crate::identity::{Credentials, server_name};
use crate::peers::Exclusion;
use crate::peers::client::{ClientError, Connection, post};
use crate::peers::table::{MANAGERS, READ};

/// The pause before a round. It grows, because all nodes search while the managers are away.
const ROUNDS: Backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(30) };
/// The number of members in a round.
const ASKED: usize = 8;

/// Searches while this node has no manager with a majority.
pub struct ManagerSearch {
    /// This node's credentials.
    pub credentials: Arc<Credentials>,
    /// The intent.
    pub log: Arc<dyn IntentLog>,
    /// The setting `join_managers`.
    pub configured: Vec<ManagerHost>,
    /// The managers that other members name and the replica lacks, each with the reason why it cannot be followed.
    pub unreached: watch::Sender<Vec<String>>,
}

impl ManagerSearch {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        let is_lost = |link: &ManagerLink| {
            (!link.reachable || link.majority.is_lost()) && link.excluded != Some(Exclusion::Removed)
        };
        let mut link = self.log.status();
        while link.wait_for(is_lost).await.is_ok() {
            let mut pause = ROUNDS.min;
            while timeout(pause, link.wait_for(|link| !is_lost(link))).await.is_err() {
                if self.credentials.suspension().is_none() {
                    self.unreached.send_replace(self.search().await);
                }
                pause = ROUNDS.after(pause);
            }
            self.unreached.send_replace(Vec::new());
        }
    }

    async fn search(&self) -> Vec<String> {
        let intent = Arc::clone(&self.log.watch().borrow());
        let me = self.credentials.current().identity.node;
        let mut asked: Vec<_> =
            intent.nodes.values().filter(|node| node.id != me).map(Node::api_addr).collect();
        asked.shuffle(&mut rand::rng());
        asked.truncate(ASKED);
        let configured = self.configured.clone();
        let resolved = tokio::task::spawn_blocking(move || configured.iter().flat_map(resolve).collect());
        asked.append(&mut resolved.await.unwrap_or_default());

        let (mut named, mut candidates) = (BTreeSet::new(), BTreeSet::new());
        for (addr, answer) in join_all(asked.into_iter().map(|addr| self.ask(addr))).await {
            match answer {
                Ok(managers) => named.extend(managers.into_iter().take(MAX_MANAGERS)),
                // It may be a manager itself, which has removed this node.
                Err(ClientError::Status { .. } | ClientError::Excluded(_)) => drop(candidates.insert(addr)),
                Err(_) => {}
            }
        }
        let listed: BTreeSet<_> = intent.managers().map(Node::api_addr).collect();
        let tls = &self.credentials.client_config();
        let read = |addr| async move { (addr, post(addr, tls, READ, &()).await) };
        let mut unreached = Vec::new();
        for (addr, answer) in join_all((&(&candidates | &named) - &listed).into_iter().map(read)).await {
            match answer {
                Ok(_) | Err(ClientError::Excluded(_)) => {
                    self.log.recall(addr);
                    return Vec::new();
                }
                Err(error) if named.contains(&addr) => unreached.push(format!("{addr}: {error}")),
                Err(_) => {}
            }
        }
        unreached
    }

    async fn ask(&self, addr: SocketAddr) -> (SocketAddr, Result<Vec<SocketAddr>, ClientError>) {
        let tls = self.credentials.client_config();
        (addr, async { Connection::open(addr, &tls, server_name()).await?.post(MANAGERS, &()).await }.await)
    }
}

/// The addresses of a host. A name that is unknown now is looked up again in the next round. Blocks.
fn resolve(host: &ManagerHost) -> Vec<SocketAddr> {
    match host {
        ManagerHost::Address(addr) => vec![*addr],
        ManagerHost::Name(name, port) => {
            host_names::look_up(name).into_iter().flatten().map(|ip| SocketAddr::new(ip, *port)).collect()
        }
    }
}
