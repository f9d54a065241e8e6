//! Resolves conflicting claims. While a cluster is partitioned, two endpoints may claim the same IP or MAC address.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, NodeId};

/// Who claims a key. If there are several, the first one in this order gets the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claimant {
    /// The gateway of the network.
    Gateway,
    /// A service, for whose virtual address the gateway answers.
    Service,
    /// An endpoint of this node, in a table where local endpoints take precedence.
    LocalEndpoint(EndpointId),
    /// An endpoint of any node, also of this one.
    Endpoint(NodeId, EndpointId),
}

/// The claims on the keys of a table. They are kept between updates, so the cost of a change does not depend on the
/// number of other claims.
#[derive(Debug, Clone)]
pub(super) struct Claims<K, V> {
    claims: BTreeMap<(K, Claimant), V>,
    /// The keys whose claims have changed since the last call of `resolve`.
    changed_keys: BTreeSet<K>,
}

impl<K, V> Default for Claims<K, V> {
    fn default() -> Self {
        Self { claims: BTreeMap::new(), changed_keys: BTreeSet::new() }
    }
}

impl<K: Ord + Copy, V: Copy + PartialEq> Claims<K, V> {
    pub(super) fn add(&mut self, key: K, claimant: Claimant, value: V) {
        self.claims.insert((key, claimant), value);
        self.changed_keys.insert(key);
    }

    pub(super) fn remove(&mut self, key: K, claimant: Claimant) {
        self.claims.remove(&(key, claimant));
        self.changed_keys.insert(key);
    }

    /// Updates `table`: each key whose claims have changed gets the value of its first claimant. Adds the keys to `changes`
    /// whose value is another one now.
    pub(super) fn resolve(&mut self, table: &mut BTreeMap<K, V>, changes: &mut BTreeSet<K>) {
        for key in std::mem::take(&mut self.changed_keys) {
            let first = self.claims.range((key, Claimant::Gateway)..).next();
            let value = first.filter(|((claimed, _), _)| *claimed == key).map(|(_, value)| *value);
            let before = match value {
                Some(value) => table.insert(key, value),
                None => table.remove(&key),
            };
            if before != value {
                changes.insert(key);
            }
        }
    }
}
