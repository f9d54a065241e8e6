//! The differences between two maps and between two sets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};

use crate::cluster::typed::{Labelled, TypedMap};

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

impl<K: Ord + Clone, V: PartialEq + Clone> MapDelta<K, V> {
    pub(super) fn between(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> Self {
        let put = new.iter().filter(|(key, value)| old.get(key) != Some(value));
        let gone = old.keys().filter(|key| !new.contains_key(key));
        Self {
            put: put.map(|(key, value)| (key.clone(), value.clone())).collect(),
            gone: gone.cloned().collect(),
        }
    }
}

impl<K: Ord, V> MapDelta<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty()
    }

    pub(super) fn apply_to(self, map: &mut BTreeMap<K, V>) {
        for key in &self.gone {
            map.remove(key);
        }
        map.extend(self.put);
    }
}

impl<K: Ord + Copy, V: Labelled> MapDelta<K, V> {
    pub(super) fn apply_to_typed(self, map: &mut TypedMap<K, V>) {
        for key in &self.gone {
            map.remove(key);
        }
        map.extend(self.put);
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
        set.retain(|key| !self.gone.contains(key));
        set.extend(self.put);
    }
}

/// Deserializes `null` as `Some(None)`: the value was removed. A missing field is `None`: the value did not change.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}
