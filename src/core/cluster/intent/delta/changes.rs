//! The differences between two maps and between two sets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Deserializer, Serialize};

use crate::cluster::intent::{Block, Grants, Indexed, IndexedMap, SharedMap};

/// The difference between two maps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MapDelta<K: Ord, V> {
    /// The new and the changed entries.
    #[serde(default = "BTreeMap::new", skip_serializing_if = "BTreeMap::is_empty")]
    put: BTreeMap<K, V>,
    /// The keys of the removed entries.
    #[serde(default = "BTreeSet::new", skip_serializing_if = "BTreeSet::is_empty")]
    gone: BTreeSet<K>,
}

impl<K: Ord, V> Default for MapDelta<K, V> {
    fn default() -> Self {
        Self { put: BTreeMap::new(), gone: BTreeSet::new() }
    }
}

impl<K: Ord, V> MapDelta<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty()
    }
}

impl<K: Ord + Clone, V: Eq + Clone> MapDelta<K, V> {
    pub(super) fn between(old: &SharedMap<K, V>, new: &SharedMap<K, V>) -> Self {
        let mut delta = Self::default();
        for (key, _, new) in new.changes_since(old) {
            match new {
                Some(value) => drop(delta.put.insert(key.clone(), value.clone())),
                None => drop(delta.gone.insert(key.clone())),
            }
        }
        delta
    }

    pub(super) fn apply_to(self, map: &mut SharedMap<K, V>) {
        for key in &self.gone {
            map.remove(key);
        }
        map.extend(self.put);
    }
}

impl<K: Ord + Copy + Default, V: Indexed> MapDelta<K, V> {
    pub(super) fn apply_to_indexed(self, map: &mut IndexedMap<K, V>) {
        for key in &self.gone {
            map.remove(key);
        }
        map.extend(self.put);
    }
}

/// The blocks of a network are a list, sorted by their first addresses.
impl MapDelta<IpAddr, Block> {
    pub(super) fn between_grants(old: &Grants, new: &Grants) -> Self {
        let put = BTreeMap::from_iter(new.blocks_not_in(old).map(|block| (block.first, *block)));
        let gone = old.blocks_not_in(new).map(|block| block.first).filter(|first| !put.contains_key(first));
        Self { gone: gone.collect(), put }
    }

    pub(super) fn apply_to_grants(self, grants: &mut Grants) {
        grants
            .blocks
            .retain(|block| !self.gone.contains(&block.first) && !self.put.contains_key(&block.first));
        grants.blocks.extend(self.put.into_values());
        grants.blocks.sort_by_key(|block| block.first);
    }
}

/// The difference between two sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SetDelta<K: Ord> {
    /// The new items.
    #[serde(default = "BTreeSet::new", skip_serializing_if = "BTreeSet::is_empty")]
    put: BTreeSet<K>,
    /// The removed items.
    #[serde(default = "BTreeSet::new", skip_serializing_if = "BTreeSet::is_empty")]
    gone: BTreeSet<K>,
}

impl<K: Ord> Default for SetDelta<K> {
    fn default() -> Self {
        Self { put: BTreeSet::new(), gone: BTreeSet::new() }
    }
}

impl<K: Ord + Copy> SetDelta<K> {
    pub(super) fn between(old: &BTreeSet<K>, new: &BTreeSet<K>) -> Self {
        Self { put: new.difference(old).copied().collect(), gone: old.difference(new).copied().collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty()
    }

    pub(super) fn apply_to(self, set: &mut BTreeSet<K>) {
        for key in &self.gone {
            set.remove(key);
        }
        set.extend(self.put);
    }
}

/// Deserializes `null` as `Some(None)`: the value was removed. A missing field is `None`: the value did not change.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}
