//! Calls the nodes after a recovery, or after this manager has changed its address, until each one follows. From a node that
//! did not answer the inquiry, it recovers what that node has kept for its endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use overlay_api::model::{NodeId, ServiceId};
use overlay_core::backoff::Backoff;
use overlay_core::cluster::intent::{Command, Intent, Leftovers, LostRestrictions, Restrictions, Revision};
use overlay_core::cluster::model::Node;
use overlay_core::membership;
use overlayd_kernel::clock::unix_seconds;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::client::ask;
use crate::follower::{IntentLog, ProposeError};
use crate::identity::{Credentials, server_name};
use crate::managers::ManagerRole;
use crate::peers::MAX_CONCURRENT;
use crate::peers::client::Connection;
use crate::peers::table::{RECALL, REPLICA};
use crate::peers::wire::RecallRequest;
use crate::store::{Key, Store, StoreError};

/// The pause between two calls.
const RETRY: Backoff = Backoff { min: Duration::from_millis(250), max: Duration::from_secs(5) };
/// How many seconds the manager keeps calling a node that only witnesses know. `node rm` ends the calls to a member.
const STRANGER_TIMEOUT: u64 = 7 * 24 * 60 * 60;

/// The nodes that this manager has yet to call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recall {
    nodes: BTreeMap<NodeId, Called>,
    /// The newest revision that the recovery has seen. What an older replica has in addition was removed.
    newest: Revision,
    /// When the calls began, in seconds since the Unix epoch.
    since: u64,
    #[serde(default, skip_serializing_if = "LostRestrictions::is_empty")]
    lost: LostRestrictions,
    /// The restrictions that were recovered. What differs from them is a user's later word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovered: Option<Restrictions>,
    /// The services that were recovered. If the intent lacks one, a user has removed it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    services: BTreeSet<ServiceId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Called {
    node: Node,
    /// What the user is told, if the node has not answered the inquiry.
    missing: Option<String>,
}

impl Recall {
    pub(super) fn of_members(me: NodeId, intent: &Intent, newest: Revision) -> Self {
        let (recovered, services) =
            (Some(Restrictions::of(intent)), intent.services.keys().copied().collect());
        let mut recall = Self { newest, recovered, services, since: unix_seconds(), ..Self::default() };
        recall.add_members(me, intent);
        recall
    }

    /// As [`Recall::of_members`], after a takeover. Each node answers only after `command` has run there.
    pub(super) fn of_untrusting(me: NodeId, intent: &Intent, newest: Revision, command: &str) -> Self {
        let mut recall = Self::of_members(me, intent, newest);
        for Called { node, missing } in recall.nodes.values_mut() {
            *missing = Some(format!(
                "node {}, which does not trust this manager yet: run `{command}` there, or `overlayctl node rm --force {}` here if \
                 it is lost for good",
                node.display_name(),
                node.id.short()
            ));
        }
        recall
    }

    /// Adds all members but `me`.
    pub fn add_members(&mut self, me: NodeId, intent: &Intent) {
        for node in intent.nodes.values().filter(|node| node.id != me) {
            self.nodes.entry(node.id).or_insert_with(|| Called { node: node.clone(), missing: None });
        }
    }

    /// Adds a node that has not answered the inquiry. Returns what the user is told.
    pub(super) fn add_silent(&mut self, node: &Node, cause: &str, intent: &Intent) -> String {
        let name = node.display_name();
        let text = if intent.nodes.contains_key(&node.id) {
            format!(
                "what only {name} knows: {cause}; if it is lost for good, run `overlayctl node rm --force {}`",
                node.id.short()
            )
        } else {
            format!("node {name}, which has joined since and is added when it answers: {cause}")
        };
        self.nodes.insert(node.id, Called { node: node.clone(), missing: Some(text.clone()) });
        text
    }

    /// The nodes from which nothing was recovered yet, and the restrictions that were lost, as texts for users.
    pub fn describe(&self, intent: &Intent) -> Vec<String> {
        let open = self.nodes.values().filter(|called| self.is_open(called, intent));
        open.filter_map(|called| called.missing.clone())
            .chain(self.lost.describe(intent, unix_seconds()))
            .collect()
    }

    fn is_open(&self, Called { node, .. }: &Called, intent: &Intent) -> bool {
        intent.nodes.contains_key(&node.id)
            || !intent.removed.contains(&node.id) && unix_seconds().abs_diff(self.since) < STRANGER_TIMEOUT
    }

    /// Whether the node has `kept` changes that the recovery has not seen.
    fn is_late(&self, called: &Called, kept: &Leftovers) -> bool {
        called.missing.is_some() && kept.revision > self.newest
    }

    /// Notes what `intent` has got back of what a node has `kept`, and what it has not.
    fn note(&mut self, called: &Called, kept: Leftovers, intent: &Intent) {
        let is_late = self.is_late(called, &kept);
        let newer = kept.restrictions.newer_than(self.recovered.as_ref());
        self.recovered.iter_mut().for_each(|recovered| recovered.regain(&newer, intent));
        if is_late {
            self.services.extend(intent.services.keys());
            self.lost.add(&called.node.hostname, &newer, intent, unix_seconds());
        }
    }

    /// Reads the list. Blocks.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(store: &Store) -> Result<Self, StoreError> {
        Ok(store.get(Key::Recall)?.unwrap_or_default())
    }

    /// Stores the list. The calls begin when the membership starts. Blocks.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn save(&self, store: &Store) -> Result<(), StoreError> {
        if self.nodes.is_empty() && self.lost.is_empty() {
            store.remove(Key::Recall)
        } else {
            store.put(Key::Recall, self)
        }
    }
}

/// Calls the nodes of the stored [`Recall`].
#[derive(Clone)]
pub struct RecallTask {
    /// The address at which the nodes reach this manager.
    pub addr: SocketAddr,
    /// This node's credentials.
    pub credentials: Arc<Credentials>,
    /// The intent.
    pub log: Arc<dyn IntentLog>,
    /// This manager, which has the records of absent nodes.
    pub role: ManagerRole,
    /// The store.
    pub store: Store,
}

impl RecallTask {
    /// Runs until all nodes follow, or this node is no manager any more.
    pub async fn run(self) {
        let mut recall = Recall::load(&self.store).unwrap_or_default();
        let me = self.credentials.current().identity.node;
        let mut pause = RETRY.min;
        while !recall.nodes.is_empty() {
            let intent = Arc::clone(&self.log.watch().borrow());
            let before = recall.clone();
            let open =
                before.nodes.values().filter(|it| intent.is_manager(me) && before.is_open(it, &intent));
            let calls: Vec<_> = open.map(|called| self.call(called, &intent, &before)).collect();
            let mut outcomes = stream::iter(calls).buffer_unordered(MAX_CONCURRENT);
            recall.nodes.clear();
            while let Some((called, kept)) = outcomes.next().await {
                let intent = Arc::clone(&self.log.watch().borrow());
                match kept {
                    Some(kept) => recall.note(called, kept, &intent),
                    None => drop(recall.nodes.insert(called.node.id, called.clone())),
                }
            }
            if recall.nodes.len() != before.nodes.len()
                && let Err(error) = recall.save(&self.store)
            {
                warn!(%error, "cannot store which nodes follow this manager");
            }
            sleep(pause).await;
            pause = RETRY.after(pause);
        }
    }

    /// Returns what the node has kept, unless it must be called again.
    async fn call<'a>(
        &self,
        called: &'a Called,
        intent: &Intent,
        recall: &Recall,
    ) -> (&'a Called, Option<Leftovers>) {
        let outcome = async {
            let node = match intent.nodes.get(&called.node.id) {
                Some(node) => node.clone(),
                None => self.admit(&called.node).await?,
            };
            let present = Arc::clone(&self.log.watch().borrow());
            let removed = recall.services.iter().filter(|id| !present.services.contains_key(id)).copied();
            let leftovers = self.tell(&node, Revision::of(intent).epoch, removed.collect()).await?;
            if recall.is_late(called, &leftovers) {
                self.recover(&node, leftovers.doubt(&node).into_iter().chain(leftovers.commands())).await?;
            }
            // The recovery itself takes no policy or ban from a single witness, even if that is the newest one.
            if let Some((former, recovered)) = leftovers.former.as_ref().zip(recall.recovered.as_ref())
                && leftovers.revision >= recall.newest
            {
                let present = Arc::clone(&self.log.watch().borrow());
                let newer = leftovers.restrictions.clone().newer_than(Some(recovered));
                self.recover(&node, former.commands(&present, recovered, &newer, unix_seconds())).await?;
            }
            anyhow::Ok(leftovers)
        };
        let kept = outcome.await.inspect_err(|error| {
            debug!(node = called.node.hostname, error = format!("{error:#}"), "the node does not follow yet");
        });
        (called, kept.ok())
    }

    /// Makes a node a worker again, once it has proved by its certificate that it had joined.
    async fn admit(&self, named: &Node) -> anyhow::Result<Node> {
        let (id, response) = ask(&self.credentials.client_config(), named.api_addr(), REPLICA).await?;
        let own = response.intent.nodes.get(&id).filter(|_| id == named.id);
        let own = own.ok_or_else(|| anyhow::anyhow!("another node answers there"))?;
        let node = Node { id, addr: named.addr, ..own.clone() };
        let state = self.role.latest_state().await?;
        self.log.propose(membership::recovered(&state, node, unix_seconds()).into()).await?;
        let node = self.log.watch().borrow().nodes.get(&id).cloned();
        let node = node.ok_or_else(|| anyhow::anyhow!("this node's replica does not have it yet"))?;
        info!(node = node.hostname, "recovered a node that had joined after the backup");
        Ok(node)
    }

    /// Tells a node where this manager is, and which services were `removed`. Returns its leftovers once it follows.
    pub(super) async fn tell(
        &self,
        node: &Node,
        epoch: u64,
        removed: Vec<ServiceId>,
    ) -> anyhow::Result<Leftovers> {
        let tls = self.credentials.client_config_excusing(node.id)?;
        let mut connection = Connection::open(node.api_addr(), &tls, server_name()).await?;
        anyhow::ensure!(connection.node() == Some(node.id), "another node answers there");
        let leftovers =
            connection.post(RECALL, &RecallRequest { manager: self.addr, epoch, removed }).await?;
        leftovers.ok_or_else(|| anyhow::anyhow!("it has not the new intent yet"))
    }

    async fn recover(
        &self,
        node: &Node,
        commands: impl IntoIterator<Item = Command>,
    ) -> Result<(), ProposeError> {
        for command in commands {
            match self.log.propose(command.clone()).await {
                Ok(_) => info!(node = node.hostname, ?command, "recovered what a node had kept"),
                // The node goes on keeping it, and names it in its status.
                Err(ProposeError::Refused(error)) => {
                    warn!(node = node.hostname, %error, ?command, "cannot recover what a node has kept");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
