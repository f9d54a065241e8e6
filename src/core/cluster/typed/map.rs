//! A map that keeps the typed options of its objects beside them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::shared::SharedMap;

/// An object whose labels store options.
pub trait Labelled: Clone + 'static {
    /// Those options.
    type Typed: Clone + PartialEq + 'static;

    /// The options of an object that has none of the labels.
    const UNSET: &'static Self::Typed;

    /// Parses the labels.
    fn parse_labels(&self) -> Self::Typed;
}

/// Objects by their ids, with their typed options. It reads, compares and serializes as a [`SharedMap`], and parses the labels of
/// each object that enters it. No change can leave outdated options behind.
#[derive(Clone)]
pub struct TypedMap<K, V: Labelled> {
    objects: SharedMap<K, V>,
    /// An object without options has no entry.
    cells: SharedMap<K, OptionsCell<V>>,
}

/// The options of one object. The cell is empty after its object was borrowed for a change, until somebody asks for them again.
type OptionsCell<V> = OnceLock<<V as Labelled>::Typed>;

impl<K: Ord + Copy, V: Labelled> TypedMap<K, V> {
    /// The options of an object. They are unset if there is no such object.
    pub fn typed(&self, id: K) -> &V::Typed {
        let Some(cell) = self.cells.get(&id) else { return V::UNSET };
        cell.get_or_init(|| self.objects.get(&id).map_or_else(|| V::UNSET.clone(), V::parse_labels))
    }

    /// The objects that may have options, with these. The others cost no time.
    pub fn with_options(&self) -> impl Iterator<Item = (&V, &V::Typed)> {
        self.cells.keys().copied().filter_map(|id| Some((self.objects.get(&id)?, self.typed(id))))
    }

    /// Adds or replaces an object. Returns the replaced one.
    pub fn insert(&mut self, id: K, object: V) -> Option<V> {
        match parsed(&object) {
            Some(cell) => self.cells.insert(id, cell),
            None => self.cells.remove(&id),
        };
        self.objects.insert(id, object)
    }

    /// Removes an object, and returns it.
    pub fn remove(&mut self, id: &K) -> Option<V> {
        self.cells.remove(id);
        self.objects.remove(id)
    }

    /// Removes all objects.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Borrows an object for a change.
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        let object = self.objects.get_mut(id)?;
        self.cells.insert(*id, OnceLock::new());
        Some(object)
    }

    /// Removes the object with the lowest id, and returns both.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let id = *self.objects.keys().next()?;
        Some((id, self.remove(&id)?))
    }

    /// Borrows all objects for a change.
    pub fn values_mut(&mut self) -> std::vec::IntoIter<&mut V> {
        self.cells.extend(self.objects.keys().map(|id| (*id, OnceLock::new())));
        self.objects.values_mut()
    }

    /// The objects in the order of their ids.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.objects.into_values()
    }
}

/// The filled cell of an object, if it has options.
fn parsed<V: Labelled>(object: &V) -> Option<OptionsCell<V>> {
    let typed = object.parse_labels();
    (typed != *V::UNSET).then(|| OnceLock::from(typed))
}

impl<K, V: Labelled> Default for TypedMap<K, V> {
    fn default() -> Self {
        Self { objects: SharedMap::default(), cells: SharedMap::default() }
    }
}

impl<K, V: Labelled> Deref for TypedMap<K, V> {
    type Target = SharedMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.objects
    }
}

impl<'a, K: Ord, V: Labelled> IntoIterator for &'a TypedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a SharedMap<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.objects.iter()
    }
}

impl<K: Ord + Copy, V: Labelled> From<BTreeMap<K, V>> for TypedMap<K, V> {
    fn from(objects: BTreeMap<K, V>) -> Self {
        objects.into_iter().collect()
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

impl<K: Ord, V: Labelled + Eq> PartialEq for TypedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects
    }
}

impl<K: Ord, V: Labelled + Eq> Eq for TypedMap<K, V> {}

impl<K: Ord + fmt::Debug, V: Labelled + fmt::Debug> fmt::Debug for TypedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(f)
    }
}

impl<K: Ord + Serialize, V: Labelled + Serialize> Serialize for TypedMap<K, V> {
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
