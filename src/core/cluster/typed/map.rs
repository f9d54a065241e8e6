//! A map that keeps the typed options of its objects beside them.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An object whose labels store options.
pub trait Labelled {
    /// Those options.
    type Typed: Clone + PartialEq + 'static;

    /// The options of an object that has none of the labels.
    const UNSET: &'static Self::Typed;

    /// Parses the labels.
    fn parse_labels(&self) -> Self::Typed;
}

/// Objects by their ids. It reads, compares and serializes as a [`BTreeMap`] of them, and parses the labels of each object
/// that enters it. No change can leave outdated options behind.
#[derive(Clone)]
pub struct TypedMap<K, V: Labelled> {
    objects: BTreeMap<K, V>,
    /// An object without options has no entry. The cell is empty after its object was borrowed for a change, until
    /// somebody asks for the options again.
    typed: BTreeMap<K, OnceLock<V::Typed>>,
}

impl<K: Ord + Copy, V: Labelled> TypedMap<K, V> {
    /// The options of an object. They are unset if there is no such object.
    pub fn typed(&self, id: K) -> &V::Typed {
        match self.typed.get(&id) {
            Some(cell) => cell.get_or_init(|| self.objects[&id].parse_labels()),
            None => V::UNSET,
        }
    }

    /// The objects that may have options, with these. The others cost no time.
    pub fn with_options(&self) -> impl Iterator<Item = (&V, &V::Typed)> {
        self.typed.keys().map(|id| (&self.objects[id], self.typed(*id)))
    }

    /// Adds or replaces an object. Returns the replaced one.
    pub fn insert(&mut self, id: K, object: V) -> Option<V> {
        self.parse(id, &object);
        self.objects.insert(id, object)
    }

    /// Removes an object, and returns it.
    pub fn remove(&mut self, id: &K) -> Option<V> {
        self.typed.remove(id);
        self.objects.remove(id)
    }

    /// Removes the object with the lowest id, and returns both.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let (id, object) = self.objects.pop_first()?;
        self.typed.remove(&id);
        Some((id, object))
    }

    /// Removes all objects.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Borrows an object for a change.
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        let object = self.objects.get_mut(id)?;
        self.typed.insert(*id, OnceLock::new());
        Some(object)
    }

    /// Borrows all objects for a change.
    pub fn values_mut(&mut self) -> btree_map::ValuesMut<'_, K, V> {
        self.typed.extend(self.objects.keys().map(|id| (*id, OnceLock::new())));
        self.objects.values_mut()
    }

    /// The objects in the order of their ids.
    pub fn into_values(self) -> btree_map::IntoValues<K, V> {
        self.objects.into_values()
    }

    fn parse(&mut self, id: K, object: &V) {
        let typed = object.parse_labels();
        if typed == *V::UNSET {
            self.typed.remove(&id);
        } else {
            self.typed.insert(id, OnceLock::from(typed));
        }
    }
}

impl<K, V: Labelled> Default for TypedMap<K, V> {
    fn default() -> Self {
        Self { objects: BTreeMap::new(), typed: BTreeMap::new() }
    }
}

impl<K, V: Labelled> Deref for TypedMap<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &BTreeMap<K, V> {
        &self.objects
    }
}

impl<'a, K, V: Labelled> IntoIterator for &'a TypedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = btree_map::Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.objects.iter()
    }
}

impl<K: Ord + Copy, V: Labelled> From<BTreeMap<K, V>> for TypedMap<K, V> {
    fn from(objects: BTreeMap<K, V>) -> Self {
        let mut map = Self::default();
        for (id, object) in &objects {
            map.parse(*id, object);
        }
        Self { objects, typed: map.typed }
    }
}

impl<K: Ord + Copy, V: Labelled> Extend<(K, V)> for TypedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, objects: I) {
        for (id, object) in objects {
            self.insert(id, object);
        }
    }
}

impl<K: Ord + Copy, V: Labelled> FromIterator<(K, V)> for TypedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(objects: I) -> Self {
        let mut map = Self::default();
        map.extend(objects);
        map
    }
}

impl<K: PartialEq, V: Labelled + PartialEq> PartialEq for TypedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects
    }
}

impl<K: Eq, V: Labelled + Eq> Eq for TypedMap<K, V> {}

impl<K: fmt::Debug, V: Labelled + fmt::Debug> fmt::Debug for TypedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(f)
    }
}

impl<K: Serialize, V: Labelled + Serialize> Serialize for TypedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.objects.serialize(serializer)
    }
}

impl<'de, K: Ord + Copy + Deserialize<'de>, V: Labelled + Deserialize<'de>> Deserialize<'de>
    for TypedMap<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<K, V>::deserialize(deserializer).map(Self::from)
    }
}
