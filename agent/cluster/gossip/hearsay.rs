//! Decides which identities of other members this node believes.
//!
//! SWIM believes the highest identity that anybody names for a node. A malicious member could invent one that the node can
//! never outbid, and so keep it out. But a node signs its own datagrams. If these keep contradicting what others have said,
//! this node believes only the signed identity from then on. Until then it believes hearsay, which spreads faster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{NodeId, ReservedAddress};
use serde::{Deserialize, Serialize};

/// For how long a node's datagrams must contradict the hearsay. A single one may just be late.
const CONTRADICTION: Duration = Duration::from_millis(300);
/// How many members SWIM may know that the intent does not list. They have just joined, or were removed, or are invented.
const MAX_UNLISTED: usize = 64;

/// How SWIM identifies a member. If there are several identities with one node id, the newest one wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MemberIdentity {
    node: [u8; 16],
    /// The address that the node's gossip listens on.
    pub(super) addr: SocketAddr,
    /// The number of the node's boot.
    pub(super) generation: u64,
    /// How often the node was declared down in this boot, and joined again.
    pub(super) renewal: u32,
}

impl MemberIdentity {
    pub(super) fn new(node: NodeId, addr: SocketAddr, generation: u64) -> Self {
        Self { node: *node.as_bytes(), addr, generation, renewal: 0 }
    }

    pub(super) fn node(&self) -> NodeId {
        NodeId::from_bytes(self.node)
    }

    pub(super) fn outbids(&self, other: &Self) -> bool {
        let rank = |it: &Self| (it.generation, it.renewal, it.addr);
        rank(self) > rank(other)
    }
}

impl foca::Identity for MemberIdentity {
    type Addr = [u8; 16];

    fn renew(&self) -> Option<Self> {
        Some(Self { renewal: self.renewal.checked_add(1)?, ..self.clone() })
    }

    fn addr(&self) -> [u8; 16] {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.outbids(adversary)
    }
}

/// What this node knows against hearsay.
pub(super) struct Hearsay {
    own_addr: IpAddr,
    /// The nodes that the intent lists, and this one.
    listed: BTreeSet<NodeId>,
    /// Since when the signed datagrams of each node have been outbid.
    outbid_since: BTreeMap<NodeId, Duration>,
    /// The signed identities of the nodes about which somebody has lied.
    pinned: BTreeMap<NodeId, MemberIdentity>,
}

impl Hearsay {
    pub(super) fn new(me: &MemberIdentity) -> Self {
        let (own_addr, listed) = (me.addr.ip(), BTreeSet::from([me.node()]));
        Self { own_addr, listed, outbid_since: BTreeMap::new(), pinned: BTreeMap::new() }
    }

    pub(super) fn set_listed(&mut self, listed: BTreeSet<NodeId>) {
        self.outbid_since.retain(|node, _| listed.contains(node));
        self.pinned.retain(|node, _| listed.contains(node));
        self.listed = listed;
    }

    /// Returns a filter for the identities of one message. `known` are the nodes that SWIM knows.
    pub(super) fn filter(&self, known: impl Iterator<Item = NodeId>) -> impl FnMut(&MemberIdentity) -> bool {
        // Most messages name listed nodes only, so the others are collected at the first need.
        let (mut known, mut unlisted) = (known.fuse(), BTreeSet::new());
        move |identity| {
            let (node, reserved) = (identity.node(), ReservedAddress::of(identity.addr.ip()));
            if reserved.is_some() && reserved != ReservedAddress::of(self.own_addr) {
                return false;
            }
            if self.listed.contains(&node) {
                return self.pinned.get(&node).is_none_or(|signed| !identity.outbids(signed));
            }
            unlisted.extend(known.by_ref().filter(|node| !self.listed.contains(node)));
            unlisted.contains(&node) || unlisted.len() < MAX_UNLISTED && unlisted.insert(node)
        }
    }

    /// Notes that a node has signed this identity. Returns whether the one that SWIM knows is false, and must go.
    pub(super) fn refutes(
        &mut self,
        signed: &MemberIdentity,
        known: Option<&MemberIdentity>,
        now: Duration,
    ) -> bool {
        let node = signed.node();
        if let Some(pinned) = self.pinned.get_mut(&node) {
            if signed.outbids(pinned) {
                pinned.clone_from(signed);
            }
            // A timer that SWIM has set for the false identity can bring it back.
            return known.is_some_and(|known| known.outbids(pinned));
        }
        if !known.is_some_and(|known| known.outbids(signed)) {
            self.outbid_since.remove(&node);
            return false;
        }
        let is_false = now >= *self.outbid_since.entry(node).or_insert(now) + CONTRADICTION;
        if is_false {
            self.outbid_since.remove(&node);
            self.pinned.insert(node, signed.clone());
        }
        is_false
    }

    /// Notes that a node has signed facts in this boot. If it is a later one, it may run a version that signs no datagrams.
    pub(super) fn has_booted(&mut self, node: NodeId, generation: u64) {
        if self.pinned.get(&node).is_some_and(|pinned| pinned.generation < generation) {
            self.pinned.remove(&node);
        }
    }
}
