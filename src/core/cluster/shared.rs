//! An ordered map that shares its entries with its copies.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Map;
use std::ops::Index;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::{self, DiffItem};
use imbl::shared_ptr::DefaultSharedPtr;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A map that reads and serializes as a [`BTreeMap`]. A copy costs nothing, and a change copies no other value. Two maps that come
/// from a common one are compared at the cost of their differences.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedMap<K: Ord, V>(OrdMap<K, Arc<V>>);

/// A key, with its former value and its new one.
pub type Change<'a, K, V> = (&'a K, Option<&'a V>, Option<&'a V>);

/// An iterator that makes a `T` of each entry.
type Iter<'a, K, V, T> = Map<ordmap::Iter<'a, K, Arc<V>, DefaultSharedPtr>, fn((&'a K, &'a Arc<V>)) -> T>;

/// The place of a key in a [`SharedMap`].
pub struct Entry<'a, K: Ord, V>(&'a mut SharedMap<K, V>, K);

impl<K: Ord, V> SharedMap<K, V> {
    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(|value| &**value)
    }

    /// The stored key, and its value.
    pub fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        self.0.get_key_value(key).map(|(key, value)| (key, &**value))
    }

    /// Whether the key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entries in the order of their keys.
    pub fn iter<'a>(&'a self) -> Iter<'a, K, V, (&'a K, &'a V)> {
        self.each(|(key, value)| (key, &**value))
    }

    /// The keys in order.
    pub fn keys<'a>(&'a self) -> Iter<'a, K, V, &'a K> {
        self.each(|(key, _)| key)
    }

    /// The values in the order of their keys.
    pub fn values<'a>(&'a self) -> Iter<'a, K, V, &'a V> {
        self.each(|(_, value)| &**value)
    }

    fn each<'a, T>(&'a self, item: fn((&'a K, &'a Arc<V>)) -> T) -> Iter<'a, K, V, T> {
        self.0.iter().map(item)
    }

    /// The entries that differ from those of `before`, in the order of their keys.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change<'a, K, V>>
    where
        V: Eq,
    {
        before.0.diff(&self.0).map(|item| match item {
            DiffItem::Add(key, new) => (key, None, Some(&**new)),
            DiffItem::Update { old: (key, old), new: (_, new) } => (key, Some(&**old), Some(&**new)),
            DiffItem::Remove(key, old) => (key, Some(&**old), None),
        })
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Adds or replaces a value. Returns the replaced one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, Arc::new(value)).map(Arc::unwrap_or_clone)
    }

    /// Removes a value, and returns it.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key).map(Arc::unwrap_or_clone)
    }

    /// Removes the entries that `keeps` does not select.
    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &V) -> bool) {
        for (key, value) in &self.clone() {
            if !keeps(key, value) {
                self.0.remove(key);
            }
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Borrows a value for a change.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key).map(Arc::make_mut)
    }

    /// The place of a key, whether it has a value or not.
    pub const fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry(self, key)
    }

    /// Borrows all values for a change. That copies each one that it reaches, and so costs what the whole map costs.
    pub fn values_mut(&mut self) -> std::vec::IntoIter<&mut V> {
        Vec::from_iter(self.0.iter_mut().map(|(_, value)| Arc::make_mut(value))).into_iter()
    }

    /// The values in the order of their keys.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.0.into_iter().map(|(_, value)| Arc::unwrap_or_clone(value))
    }
}

impl<'a, K: Ord + Clone, V: Clone + Default> Entry<'a, K, V> {
    /// Borrows the value for a change. If there is none, it adds the default.
    pub fn or_default(self) -> &'a mut V {
        let Self(map, key) = self;
        Arc::make_mut(map.0.entry(key).or_default())
    }
}

impl<K: Ord, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord, V> Index<&K> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        &self.0[key]
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V, Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.0.insert(key, Arc::new(value));
        }
    }
}

impl<K: Ord + Clone, V> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

impl<K: Ord + Clone, V, const N: usize> From<[(K, V); N]> for SharedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SharedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<K, V>::deserialize(deserializer).map(Self::from_iter)
    }
}

/// Serializes a map as a list of pairs, for keys that JSON cannot have.
pub(crate) mod pairs {
    use super::{Deserialize, Deserializer, Serialize, Serializer, SharedMap};

    pub(crate) fn serialize<S: Serializer>(
        map: &SharedMap<impl Ord + Serialize, impl Serialize>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(crate) fn deserialize<
        'de,
        K: Ord + Clone + Deserialize<'de>,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    >(
        deserializer: D,
    ) -> Result<SharedMap<K, V>, D::Error> {
        Vec::<(K, V)>::deserialize(deserializer).map(SharedMap::from_iter)
    }
}
