//! The bans that nodes have made without the managers. Each node stores those of all others, so a ban outlasts its author's absence.
//!
//! A worker must not be able to shut the Internet out. So its bans are few and narrow, end within a month, and name services that it
//! may serve. Every node checks that for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::model::{Ban, Name, NodeId};
use serde::{Deserialize, Serialize};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// The longest time of such a ban, in seconds.
pub(super) const MAX_DURATION: u64 = 30 * DAY;
/// The most services that it names. With more, it would not fit into a datagram.
pub(super) const MAX_SERVICES: usize = 12;
const MAX_AUTHOR_LENGTH: usize = 100;
const DAY: u64 = 24 * 60 * 60;

/// The bans of each node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalBans(BTreeMap<NodeId, Arc<Vec<Ban>>>);

/// The shortest prefix that a node may ban without the managers.
pub(super) const fn shortest(prefix: IpNet) -> u8 {
    if matches!(prefix, IpNet::V4(_)) { 24 } else { 48 }
}

impl LocalBans {
    /// The bans of one node, also those that have ended.
    pub fn of(&self, node: NodeId) -> &[Ban] {
        self.0.get(&node).map_or(&[], |bans| bans)
    }

    /// Replaces the bans of a node, and returns whether they differ.
    pub fn set(&mut self, node: NodeId, bans: Vec<Ban>) -> bool {
        let differs = self.of(node) != bans;
        if bans.is_empty() {
            self.0.remove(&node);
        } else if differs {
            self.0.insert(node, Arc::new(bans));
        }
        differs
    }

    /// The bans that hold at this time since the Unix epoch, with their nodes.
    pub fn in_force<'a>(&'a self, intent: &'a Intent, now: u64) -> impl Iterator<Item = (NodeId, &'a Ban)> {
        let all = self.0.iter().flat_map(|(node, bans)| bans.iter().map(|ban| (*node, ban)));
        all.filter(move |(node, ban)| !ban.has_ended(now) && !intent.has_lifted(*node, ban))
    }

    /// Takes what these nodes announce now, and returns whether anything has changed. A member that announces nothing keeps its bans
    /// until they end. Those of `me` always stay, because a worker that returns after its expiry also replays its own removal.
    pub fn follow(&mut self, me: NodeId, nodes: &[NodeId], intent: &Intent, view: &View, now: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|node, _| *node == me || intent.nodes.contains_key(node));
        let mut is_changed = self.0.len() != before;
        let addresses = std::cell::LazyCell::new(|| intent.nodes.values().map(|node| node.addr).collect());
        for &node in nodes.iter().filter(|node| **node != me && intent.nodes.contains_key(node)) {
            let Some(fact) = view.node(node) else { continue };
            let accepted =
                fact.bans.iter().filter_map(|ban| accept(ban, node, intent, &addresses, now)).collect();
            is_changed |= self.set(node, accepted);
        }
        is_changed
    }
}

/// Returns as much of a ban as its node may make. `addresses` are those of all nodes.
fn accept(ban: &Ban, node: NodeId, intent: &Intent, addresses: &BTreeSet<IpAddr>, now: u64) -> Option<Ban> {
    let prefix = ban
        .prefix()
        .filter(|prefix| prefix.prefix_len() >= shortest(*prefix) && prefix.trunc() == *prefix)?;
    let is_within_limits = ban.until.is_some_and(|until| until <= now + MAX_DURATION + DAY)
        && ban.services.len() <= MAX_SERVICES
        && ban.user().len() <= MAX_AUTHOR_LENGTH
        && addresses.range(prefix.network()..=prefix.broadcast()).next().is_none();
    let mut accepted = ban.clone();
    accepted.author = format!("{}@{}", ban.user(), intent.hostname(node));
    accepted.services.retain(|name| may_serve(intent, node, name));
    (is_within_limits && !accepted.services.is_empty()).then_some(accepted)
}

/// Whether the constraints let a node have a backend of a service. Whether it has one right now says nothing: it could announce one,
/// and its bans must hold while its containers start.
pub(super) fn may_serve(intent: &Intent, node: NodeId, name: &Name) -> bool {
    intent.service_named(name).is_none_or(|service| {
        intent.check_in_service(node, service).is_ok()
            && service.networks.iter().any(|it| intent.admits(node, *it))
    })
}
