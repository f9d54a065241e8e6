//! A map of networks or services that keeps an index beside them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, RangeInclusive};

use imbl::OrdSet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::SharedMap;

/// An object that an [`IndexedMap`] finds by other things than its id.
pub trait Indexed: Clone {
    /// Such a thing.
    type Key: Ord + Clone;

    /// Those that it has. Other objects may have the same ones.
    fn index_keys(&self) -> Vec<Self::Key>;
}

/// Objects by their ids. It reads, compares and serializes as a [`SharedMap`] of them, and indexes each object that enters
/// it. No change can leave outdated keys behind. The default of `K` must be the lowest id.
#[derive(Clone)]
pub struct IndexedMap<K: Ord, V: Indexed> {
    objects: SharedMap<K, V>,
    index: OrdSet<(V::Key, K)>,
    /// The objects that were borrowed for a change. They are not in the index until they are inserted again, so each search visits them.
    borrowed: OrdSet<K>,
}

impl<K: Ord + Copy + Default, V: Indexed> IndexedMap<K, V> {
    /// The objects that have this key, in the order of their ids. The others cost no time.
    pub fn with(&self, key: V::Key) -> std::vec::IntoIter<&V> {
        self.with_any([key.clone()..=key])
    }

    /// The objects with a key in any of these ranges, in the order of their ids.
    pub fn with_any(
        &self,
        ranges: impl IntoIterator<Item = RangeInclusive<V::Key>>,
    ) -> std::vec::IntoIter<&V> {
        let mut ids = Vec::from_iter(ranges.into_iter().flat_map(|keys| self.search(keys)).map(|(_, id)| id));
        ids.sort_unstable();
        ids.dedup();
        Vec::from_iter(ids.iter().map(|id| &self.objects[id])).into_iter()
    }

    /// The keys in this range, each with the id of an object that has it, in no particular order.
    pub fn search(&self, keys: RangeInclusive<V::Key>) -> Vec<(V::Key, K)> {
        let (first, last) = keys.into_inner();
        let from_first = self.index.range::<_, (V::Key, K)>((first.clone(), K::default())..);
        let mut found = Vec::from_iter(from_first.take_while(|(key, _)| *key <= last).cloned());
        for id in &self.borrowed {
            let keys = self.objects[id].index_keys().into_iter();
            found.extend(keys.filter(|key| (&first..=&last).contains(&key)).map(|key| (key, *id)));
        }
        found
    }

    /// Adds or replaces an object. Returns the replaced one.
    pub fn insert(&mut self, id: K, object: V) -> Option<V> {
        self.unindex(id);
        for key in object.index_keys() {
            self.index.insert((key, id));
        }
        self.objects.insert(id, object)
    }

    /// Removes an object, and returns it.
    pub fn remove(&mut self, id: &K) -> Option<V> {
        self.unindex(*id);
        self.objects.remove(id)
    }

    /// Removes all objects.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Borrows an object for a change. That slows each search down, so commands use [`IndexedMap::insert`].
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        if self.objects.contains_key(id) {
            self.lend(*id);
        }
        self.objects.get_mut(id)
    }

    /// Borrows all objects for a change. That slows each search down.
    pub fn values_mut(&mut self) -> std::vec::IntoIter<&mut V> {
        SharedMap::clone(&self.objects).keys().for_each(|id| self.lend(*id));
        self.objects.values_mut()
    }

    /// The objects in the order of their ids.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.objects.into_values()
    }

    fn lend(&mut self, id: K) {
        self.unindex(id);
        self.borrowed.insert(id);
    }

    /// Takes an object out of the index.
    fn unindex(&mut self, id: K) {
        let Some(object) = self.objects.get(&id) else { return };
        for key in object.index_keys() {
            self.index.remove(&(key, id));
        }
        self.borrowed.remove(&id);
    }
}

impl<K: Ord, V: Indexed> Default for IndexedMap<K, V> {
    fn default() -> Self {
        Self { objects: SharedMap::default(), index: OrdSet::new(), borrowed: OrdSet::new() }
    }
}

impl<K: Ord, V: Indexed> Deref for IndexedMap<K, V> {
    type Target = SharedMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.objects
    }
}

impl<'a, K: Ord, V: Indexed> IntoIterator for &'a IndexedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a SharedMap<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.objects.iter()
    }
}

impl<K: Ord + Copy + Default, V: Indexed> Extend<(K, V)> for IndexedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, objects: I) {
        for (id, object) in objects {
            self.insert(id, object);
        }
    }
}

impl<K: Ord + Copy + Default, V: Indexed> FromIterator<(K, V)> for IndexedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(objects: I) -> Self {
        let mut map = Self::default();
        map.extend(objects);
        map
    }
}

impl<K: Ord, V: Indexed + Eq> PartialEq for IndexedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects
    }
}

impl<K: Ord, V: Indexed + Eq> Eq for IndexedMap<K, V> {}

impl<K: Ord + fmt::Debug, V: Indexed + fmt::Debug> fmt::Debug for IndexedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(f)
    }
}

impl<K: Ord + Serialize, V: Indexed + Serialize> Serialize for IndexedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.objects.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for IndexedMap<K, V>
where
    K: Ord + Copy + Default + Deserialize<'de>,
    V: Indexed + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<K, V>::deserialize(deserializer).map(Self::from_iter)
    }
}
