//! Keeps an address from the next container while a node may still take it for the former one.
//!
//! Policies know a container by its address. A node whose agent is away, hangs or hears no gossip goes on enforcing by what it knew
//! last, and would give a new container the rights of the one that had the address. So an address is in *quarantine* from the end of
//! its endpoint until the nodes confirm that their kernels have forgotten that one. A node takes such an address only if a user
//! asks for it, or if the managers give it no other.
//!
//! A node also notes the addresses that the endpoints of other nodes leave, because the managers may grant it these next. Without an
//! enforced policy, nothing is noted.
//!
//! | module | does |
//! |---|---|
//! | this one | notes which addresses are left, and tells which to avoid |
//! | `review` | decides whom to ask, and which addresses the answers release |

mod review;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointId, NetworkId, NodeId, PolicyMode, SelectorKey};
use serde::{Deserialize, Serialize};

pub use self::review::{Question, Review};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::policies::{Identity, PerContainer};

/// How long the addresses of other nodes stay noted while all agents are there, and how many at most.
const FOREIGN_MEMORY: Duration = Duration::from_secs(60);
const MAX_FOREIGN: usize = 1024;

/// An address in its network.
pub type Address = (NetworkId, IpAddr);

type Attachments = SharedMap<EndpointId, Attachment>;

/// The identity of a container, and the addresses of its endpoints.
type Occupants = (Identity, Vec<(Address, EndpointId)>);

/// The addresses in quarantine, and those that will be when their endpoints end.
#[derive(Debug, Clone, Default)]
pub struct Quarantine {
    occupants: SharedMap<Address, Occupant>,
    entries: SharedMap<Address, Entry>,
    identities: PerContainer<Occupants>,
    placeholders: PerContainer<Occupants>,
    /// Counts the calls of [`Quarantine::follow`]. It orders events, whatever the clock does.
    step: u64,
    /// The nodes whose agents are away, each with the step since which.
    absent: BTreeMap<NodeId, u64>,
    /// The facts at the last call.
    view: Arc<View>,
    has_news: bool,
}

/// An endpoint of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occupant {
    id: EndpointId,
    identity: Identity,
    /// The step in which it got the address; 0 if that was before this agent's start.
    #[serde(skip)]
    since: u64,
}

/// Why an address is in quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Who had the address.
    former: Identity,
    /// When it was left, as the time since the Unix epoch.
    left: Duration,
    /// Whether that happened on another node.
    is_foreign: bool,
    /// A node that has been away since before this step has never heard of an endpoint with the address.
    #[serde(skip)]
    known_since: u64,
    /// The nodes that may still know it. `None` until they were asked.
    #[serde(skip)]
    awaited: Option<BTreeSet<NodeId>>,
}

/// What outlasts the agent. The occupants are part of it, because their endpoints may end while no agent runs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredQuarantine {
    /// The addresses in use.
    #[serde(with = "crate::cluster::shared::pairs")]
    pub occupants: SharedMap<Address, Occupant>,
    /// The addresses in quarantine.
    #[serde(with = "crate::cluster::shared::pairs")]
    pub entries: SharedMap<Address, Entry>,
}

/// What a node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Knowledge<'a> {
    /// The node.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The facts that it has.
    pub view: &'a Arc<View>,
    /// The nodes whose agents its gossip takes for alive.
    pub alive: &'a BTreeSet<NodeId>,
    /// The time since the Unix epoch.
    pub now: Duration,
}

/// An endpoint that has an address under which some nodes may still know another container.
#[derive(Debug, Clone, Copy)]
pub struct Reuse<'a> {
    /// The address.
    pub address: Address,
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The other container.
    pub former: &'a Identity,
    /// The nodes.
    pub nodes: &'a BTreeSet<NodeId>,
}

impl Quarantine {
    /// Follows this node's endpoints, the placeholders of its holds, and all facts. Call it before an address is chosen.
    pub fn follow(&mut self, known: &Knowledge<'_>, own: &Attachments, placeholders: &Attachments) {
        if !known.intent.policies.values().any(|policy| policy.mode == PolicyMode::Enforce) {
            let has_news = self.has_news || !self.occupants.is_empty() || !self.entries.is_empty();
            *self = Self { has_news, ..Self::default() };
            return;
        }
        self.step += 1;
        self.absent.retain(|node, _| known.is_absent(*node));
        for node in known.intent.nodes.keys().filter(|node| known.is_absent(**node)) {
            self.absent.entry(*node).or_insert(self.step);
        }
        self.follow_own(known, own, placeholders);
        self.follow_facts(known);
    }

    /// Follows only the endpoints of other nodes. Those that have not changed cost no time.
    pub fn follow_facts(&mut self, known: &Knowledge<'_>) {
        if self.step == 0 {
            return;
        }
        let before = std::mem::replace(&mut self.view, Arc::clone(known.view));
        for node in known.view.changed_nodes(&before).into_iter().filter(|node| *node != known.me) {
            let [old, new] =
                [&before, known.view].map(|view| view.node_view(node).cloned().unwrap_or_default());
            let changes = new.endpoints.changes_since(&old.endpoints);
            for endpoint in changes.filter_map(|(_, old, new)| old.filter(|_| new.is_none())) {
                let former = Identity::of([endpoint], known.intent);
                let entry =
                    Entry { former, left: known.now, is_foreign: true, known_since: 0, awaited: None };
                self.entries.extend(addresses(endpoint).map(|address| (address, entry.clone())));
                // While all agents are there, these entries expire unused, and are not worth a write.
                self.has_news |= !self.absent.is_empty();
            }
        }
    }

    fn follow_own(&mut self, known: &Knowledge<'_>, own: &Attachments, placeholders: &Attachments) {
        let identify = |all: &[&Attachment]| -> Occupants {
            let endpoints = || all.iter().map(|it| &it.endpoint);
            let used = endpoints().flat_map(|it| addresses(it).map(|address| (address, it.id)));
            (Identity::of(endpoints(), known.intent), used.collect())
        };
        let mut new = Vec::new();
        let outdated = self.identities.update(own, known.intent, |all| {
            new.push(all[0].netns.id);
            identify(all)
        });
        // A placeholder shares its address with an endpoint. In the first step, the occupants are those that an earlier run has stored.
        let visits_all = self.placeholders.update(placeholders, known.intent, identify).is_some()
            || outdated.is_some() && !placeholders.is_empty()
            || self.step == 1;
        let (mut visited, containers): (BTreeSet<Address>, Vec<&Occupants>) = if visits_all {
            let all = self.placeholders.iter().chain(self.identities.iter());
            (self.occupants.keys().copied().collect(), all.map(|(_, it)| it).collect())
        } else {
            let former = outdated.iter().flatten().flat_map(|(_, used)| used).map(|(address, _)| *address);
            (former.collect(), new.iter().filter_map(|netns| self.identities.get(*netns)).collect())
        };
        let mut current = BTreeMap::new();
        for (identity, used) in containers {
            current.extend(used.iter().map(|(address, id)| (*address, (*id, identity))));
        }
        visited.extend(current.keys());
        visited.retain(|it| self.occupants.get(it).map(|old| old.id) != current.get(it).map(|(id, _)| *id));
        let left = Vec::from_iter(visited.iter().filter_map(|it| Some((*it, self.occupants.remove(it)?))));
        for (address, (id, identity)) in current {
            let same = self.occupants.get(&address);
            if same.is_none_or(|it| it.identity != *identity) {
                let since = same.map_or(self.step, |it| it.since);
                self.occupants.insert(address, Occupant { id, identity: identity.clone(), since });
                self.has_news = true;
            }
        }
        for (address, Occupant { identity, since, .. }) in left {
            // A node that has missed this occupant may know the one before.
            let known_since = self.entries.get(&address).map_or(since, |it| it.known_since.min(since));
            let entry =
                Entry { former: identity, left: known.now, is_foreign: false, known_since, awaited: None };
            self.entries.insert(address, entry);
            self.has_news = true;
        }
    }

    /// Forgets the entries of removed networks, and those of other nodes' addresses that nobody can have missed.
    pub fn expire(&mut self, known: &Knowledge<'_>) {
        self.entries.retain(|(network, _), _| known.intent.networks.contains_key(network));
        let foreign =
            self.entries.iter().filter(|(address, it)| it.is_foreign && !known.is_granted(**address));
        let mut foreign = Vec::from_iter(foreign.map(|(address, it)| (it.left, *address)));
        foreign.sort_unstable();
        let excess = foreign.len().saturating_sub(MAX_FOREIGN);
        for (index, (left, address)) in foreign.into_iter().enumerate() {
            if index < excess || self.absent.is_empty() && known.now.abs_diff(left) >= FOREIGN_MEMORY {
                self.entries.remove(&address);
            }
        }
    }

    /// The addresses of a network that are in quarantine, each with the time at which it was left.
    pub fn addresses_in(&self, network: NetworkId) -> impl Iterator<Item = (IpAddr, Duration)> {
        let entries = self.entries.iter().filter(move |((id, _), _)| *id == network);
        entries.map(|((_, address), entry)| (*address, entry.left))
    }

    /// Whether this node has an address in the subnet that only the quarantine keeps from a new endpoint.
    pub fn withholds(&self, known: &Knowledge<'_>, network: NetworkId, subnet: IpNet) -> bool {
        let in_subnet = self.addresses_in(network).filter(|(address, _)| subnet.contains(address));
        let mut addresses = in_subnet.map(|(address, _)| (network, address));
        addresses.any(|address| known.is_granted(address) && !self.occupants.contains_key(&address))
    }

    /// Whether the next container of the same name may have the address, although its labels are not known yet. A name stands for
    /// the service of a Compose project, but says nothing about tags or other services.
    pub fn may_inherit(&self, address: Address, intent: &Intent) -> bool {
        let Some(entry) = self.entries.get(&address) else { return true };
        let workload = entry.former.workload();
        workload.terms().any(|term| matches!(term.key, SelectorKey::Project | SelectorKey::Name))
            || !self.is_in_doubt(address.0, entry, intent)
    }

    /// The endpoints of this node that some nodes may take for other containers.
    pub fn reuses(&self) -> impl Iterator<Item = Reuse<'_>> {
        self.entries.iter().filter_map(|(address, entry)| {
            let occupant = self.occupants.get(address).filter(|it| it.identity != entry.former)?;
            let nodes = entry.awaited.as_ref()?;
            Some(Reuse { address: *address, endpoint: occupant.id, former: &entry.former, nodes })
        })
    }

    /// What there is to store, if that has changed since the last call.
    pub fn take_news(&mut self) -> Option<StoredQuarantine> {
        std::mem::take(&mut self.has_news).then(|| self.to_store())
    }

    /// Makes the next [`Quarantine::take_news`] return all again, because it was not stored.
    pub const fn mark_unsaved(&mut self) {
        self.has_news = true;
    }

    /// What there is to store.
    pub fn to_store(&self) -> StoredQuarantine {
        StoredQuarantine { occupants: self.occupants.clone(), entries: self.entries.clone() }
    }
}

impl From<StoredQuarantine> for Quarantine {
    fn from(StoredQuarantine { occupants, entries }: StoredQuarantine) -> Self {
        Self { occupants, entries, ..Self::default() }
    }
}

impl Knowledge<'_> {
    fn is_absent(&self, node: NodeId) -> bool {
        let is_there = self.alive.contains(&node) && !self.view.is_restarting(node);
        node != self.me && self.intent.nodes.contains_key(&node) && !is_there
    }

    fn is_granted(&self, (network, address): Address) -> bool {
        self.intent.block_of(network, address).is_some_and(|block| block.node == self.me)
    }
}

fn addresses(endpoint: &Endpoint) -> impl Iterator<Item = Address> {
    endpoint.addresses().map(|address| (endpoint.network, address))
}
