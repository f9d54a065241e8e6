//! Releases addresses from the quarantine. The agent asks the nodes that a [`Review`] names, and brings their answers back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::{Direction, EndpointId, NetworkId, NodeId, PolicyMode};
use serde::{Deserialize, Serialize};

use super::{Address, Entry, Knowledge, Quarantine};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::policies::{Identity, Selection};

/// How many addresses one review has.
const MAX_QUESTIONS: usize = 4096;

/// Asks a node whether its kernel knows a container under an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The address.
    pub address: Address,
    /// The asker's endpoint that has the address now, and that the node may know.
    pub successor: Option<EndpointId>,
}

/// One round of questions.
#[derive(Debug, Clone, Default)]
pub struct Review {
    /// What to ask.
    pub questions: Vec<Question>,
    /// Whom to ask.
    pub nodes: BTreeSet<NodeId>,
    /// When each address was left. An answer says nothing about an endpoint that has ended since.
    left: Vec<Duration>,
}

impl Quarantine {
    /// The questions about the addresses that were left at least `age` ago, the oldest first.
    pub fn review(&self, known: &Knowledge<'_>, age: Duration) -> Review {
        let mut due = Vec::from_iter(self.entries.iter().filter(|(address, entry)| {
            (!entry.is_foreign || known.is_granted(**address)) && known.now.abs_diff(entry.left) >= age
        }));
        if due.is_empty() {
            return Review::default();
        }
        // Those that a lost node keeps in quarantine must not crowd out the new ones.
        due.sort_by_key(|(_, entry)| (entry.awaited.is_some(), entry.left));
        let holders = block_holders(known);
        let mut review = Review::default();
        for (address, entry) in due.into_iter().take(MAX_QUESTIONS) {
            let successor = self.occupants.get(address).map(|occupant| occupant.id);
            review.questions.push(Question { address: *address, successor });
            review.left.push(entry.left);
            review.nodes.extend(entry.awaited.as_ref().or(holders.get(&address.0)).into_iter().flatten());
        }
        review
    }

    /// Whether it has no address to review.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Takes the addresses under which each node still knows former containers. A node that has not answered is left out. Returns
    /// whether any address is released.
    pub fn settle(
        &mut self,
        known: &Knowledge<'_>,
        review: &Review,
        answers: &BTreeMap<NodeId, BTreeSet<Address>>,
    ) -> bool {
        let holders = block_holders(known);
        let count = self.entries.len();
        let mut enforcers = BTreeMap::new();
        for (Question { address, .. }, left) in review.questions.iter().zip(&review.left) {
            let Some(entry) = self.entries.get(address).filter(|entry| entry.left == *left) else { continue };
            let network = address.0;
            let may_remember = |node: &NodeId| match answers.get(node) {
                Some(addresses) => addresses.contains(address),
                None if self.has_missed(*node, entry) => false,
                None => *enforcers
                    .entry((*node, network))
                    .or_insert_with(|| may_enforce(*node, network, known.intent, known.view)),
            };
            let asked = entry.awaited.as_ref().or(holders.get(&network)).into_iter().flatten().copied();
            let members = asked.filter(|node| known.intent.nodes.contains_key(node));
            let awaited = BTreeSet::from_iter(members.filter(may_remember));
            if awaited.is_empty() {
                self.entries.remove(address);
                self.has_news = true;
            } else if let Some(entry) = self.entries.get_mut(address) {
                entry.awaited = Some(awaited);
            }
        }
        self.entries.len() < count
    }

    /// Whether there is a reason to think that a node has not heard of the end of an entry's endpoint.
    pub(super) fn is_in_doubt(&self, network: NetworkId, entry: &Entry, intent: &Intent) -> bool {
        let is_stale =
            |node: &NodeId| !self.has_missed(*node, entry) && may_enforce(*node, network, intent, &self.view);
        entry.awaited.is_some() || self.absent.keys().any(is_stale)
    }

    /// Whether the node's agent has been away for as long as the address was in use.
    fn has_missed(&self, node: NodeId, entry: &Entry) -> bool {
        self.absent.get(&node).is_some_and(|since| *since < entry.known_since)
    }
}

/// The other nodes that can have endpoints in each network.
fn block_holders(known: &Knowledge<'_>) -> BTreeMap<NetworkId, BTreeSet<NodeId>> {
    let of_networks = known.intent.grants.iter().map(|(network, grants)| {
        (*network, grants.blocks.iter().map(|block| block.node).filter(|node| *node != known.me).collect())
    });
    of_networks.collect()
}

/// Whether a node may enforce rules in a network, by what it has announced last. One that is taken for dead may only be cut off,
/// unless it has announced its shutdown.
fn may_enforce(node: NodeId, network: NetworkId, intent: &Intent, view: &View) -> bool {
    if view.node(node).is_none() {
        return !view.departed().any(|(id, fact)| id == node && fact.shuts_down);
    }
    let is_restricted = |identity: &Identity| {
        let selection = Selection::of(identity, intent);
        [Direction::In, Direction::Out]
            .into_iter()
            .any(|way| selection.mode(way) == Some(PolicyMode::Enforce))
    };
    Identity::of_node(view.endpoints_of(node), intent).any(|(identity, endpoints)| {
        endpoints.iter().any(|endpoint| endpoint.network == network) && is_restricted(&identity)
    })
}
