//! How the rest of the agent reads the cluster's intent and proposes changes, on every node alike.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use overlay_api::model::ServiceId;
use overlay_core::cluster::intent::{Command, Descent, Intent, Leftovers, Reply};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::error::ProposeError;
use crate::peers::{Exclusion, RaftGroupStatus};

/// The cluster's intent, as this node knows it, and the way to change it.
pub trait IntentLog: Send + Sync {
    /// Proposes a change to the managers. When it returns, the change is on the disks of a majority of them, and
    /// [`IntentLog::watch`] shows it on this node, unless the connection to the manager broke in between. Dropping the
    /// future does not cancel the command.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Reply, ProposeError>>;

    /// The current intent, and each later one. A receiver that looks rarely misses versions in between. The intent is
    /// empty until this node is a member.
    fn watch(&self) -> watch::Receiver<Arc<Intent>>;

    /// The state of the managers' Raft group, from its leader. When it returns, [`IntentLog::watch`] shows every change
    /// that was confirmed to anybody before the call, unless the connection to the manager broke in between.
    fn read(&self) -> BoxFuture<'_, Result<RaftGroupStatus, ProposeError>>;

    /// The state of this node's connection to the manager that it follows.
    fn status(&self) -> watch::Receiver<ManagerLink>;

    /// What [`IntentLog::watch`] shows in addition to the managers' intent.
    fn leftovers(&self) -> Arc<Leftovers> {
        Arc::default()
    }

    /// Drops from the leftovers the services that a user has removed in the new epoch.
    fn give_up(&self, _removed: Vec<ServiceId>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// A manager that lacks changes of this node's replica, unless the node follows another one.
    fn fork(&self) -> Option<SocketAddr> {
        None
    }

    /// Asks the managers whether their intent continues this node's replica.
    fn descent(&self) -> BoxFuture<'_, Descent> {
        Box::pin(async { Descent::Unproven })
    }

    /// Follows the manager at this address next, whatever the intent says.
    fn recall(&self, _manager: SocketAddr) {}

    /// The latest address that [`IntentLog::recall`] was given.
    fn last_recall(&self) -> Option<SocketAddr> {
        None
    }
}

/// The state of a node's connection to the manager that it follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerLink {
    /// The address of the manager that the node follows, or tried last.
    pub addr: SocketAddr,
    /// Whether the node follows that manager now.
    pub reachable: bool,
    /// Whether a majority of the managers answers, according to the manager that the node followed last.
    pub majority: Majority,
    /// Why managers reject this node, if they do. It stays until a manager accepts the node.
    pub excluded: Option<Exclusion>,
    /// Why the manager cannot be followed, or why its intent cannot be stored. It stays until both work.
    pub last_error: Option<String>,
}

impl ManagerLink {
    /// Whether each change of the intent reaches this node, as far as it knows.
    pub fn brings_changes(&self) -> bool {
        self.reachable && self.majority == Majority::Answers && self.last_error.is_none()
    }
}

/// Whether more than half of the managers answer each other. Without a majority, nothing can be changed, but all data
/// paths keep forwarding. Each manager checks this by itself, and tells its followers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Majority {
    /// The manager has not found out yet.
    #[default]
    Unknown,
    /// A majority answered at the last check.
    Answers,
    /// No majority answers.
    Lost {
        /// Since when, in seconds since the Unix epoch.
        since: u64,
        /// Which managers do not answer, in words.
        cause: String,
    },
}

impl Majority {
    /// Whether it is known that no majority answers.
    pub const fn is_lost(&self) -> bool {
        matches!(self, Self::Lost { .. })
    }
}
