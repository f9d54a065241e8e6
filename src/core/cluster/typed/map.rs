//! A map that keeps the typed options of its objects beside them.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An object whose labels store options.
pub trait Labelled: 'static {
    /// Those options.
    type Typed: Clone + PartialEq + 'static;

    /// The options of an object that has none of the labels.
    const UNSET: &'static Self::Typed;

    /// Parses the labels.
    fn parse_labels(&self) -> Self::Typed;
}

/// Objects by their ids, with their typed options. It reads, compares and serializes as the map `Objects`, and parses the labels of
/// each object that enters it. No change can leave outdated options behind.
#[derive(Clone, Default)]
pub struct WithOptions<Objects, Cells> {
    objects: Objects,
    /// An object without options has no entry.
    cells: Cells,
}

/// The options of one object. The cell is empty after its object was borrowed for a change, until somebody asks for them again.
pub type OptionsCell<V> = OnceLock<<V as Labelled>::Typed>;

/// Objects with their typed options in plain maps, as endpoints are kept.
pub type TypedMap<K, V> = WithOptions<BTreeMap<K, V>, BTreeMap<K, OptionsCell<V>>>;

/// What [`WithOptions`] needs of the maps that it consists of.
pub trait IdMap: Default {
    /// The type of the keys.
    type Id: Copy;
    /// The type of the values.
    type Value;

    /// The keys in order.
    fn ids(&self) -> impl Iterator<Item = Self::Id>;
    /// The value of a key.
    fn get(&self, id: &Self::Id) -> Option<&Self::Value>;
    /// Borrows a value for a change.
    fn get_mut(&mut self, id: &Self::Id) -> Option<&mut Self::Value>;
    /// Adds or replaces a value. Returns the replaced one.
    fn insert(&mut self, id: Self::Id, value: Self::Value) -> Option<Self::Value>;
    /// Removes a value, and returns it.
    fn remove(&mut self, id: &Self::Id) -> Option<Self::Value>;
}

impl<K: Copy, V: Labelled, Objects, Cells> WithOptions<Objects, Cells>
where
    Objects: IdMap<Id = K, Value = V>,
    Cells: IdMap<Id = K, Value = OptionsCell<V>>,
{
    /// The options of an object. They are unset if there is no such object.
    pub fn typed(&self, id: K) -> &V::Typed {
        let Some(cell) = self.cells.get(&id) else { return V::UNSET };
        cell.get_or_init(|| self.objects.get(&id).map_or_else(|| V::UNSET.clone(), V::parse_labels))
    }

    /// The objects that may have options, with these. The others cost no time.
    pub fn with_options(&self) -> impl Iterator<Item = (&V, &V::Typed)> {
        self.cells.ids().filter_map(|id| Some((self.objects.get(&id)?, self.typed(id))))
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

    /// Borrows all objects for a change. The caller must add and remove none.
    pub(in crate::cluster) fn objects_mut(&mut self) -> &mut Objects {
        for id in self.objects.ids() {
            self.cells.insert(id, OnceLock::new());
        }
        &mut self.objects
    }

    /// The objects without their typed options.
    pub(in crate::cluster) fn into_objects(self) -> Objects {
        self.objects
    }
}

/// The filled cell of an object, if it has options.
fn parsed<V: Labelled>(object: &V) -> Option<OptionsCell<V>> {
    let typed = object.parse_labels();
    (typed != *V::UNSET).then(|| OnceLock::from(typed))
}

impl<K: Ord + Copy, V: Labelled> TypedMap<K, V> {
    /// Removes the object with the lowest id, and returns both.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let id = *self.objects.keys().next()?;
        Some((id, self.remove(&id)?))
    }

    /// Borrows all objects for a change.
    pub fn values_mut(&mut self) -> btree_map::ValuesMut<'_, K, V> {
        self.objects_mut().values_mut()
    }

    /// The objects in the order of their ids.
    pub fn into_values(self) -> btree_map::IntoValues<K, V> {
        self.objects.into_values()
    }
}

impl<K: Ord + Copy, V> IdMap for BTreeMap<K, V> {
    type Id = K;
    type Value = V;

    fn ids(&self) -> impl Iterator<Item = K> {
        self.keys().copied()
    }

    fn get(&self, id: &K) -> Option<&V> {
        self.get(id)
    }

    fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        self.get_mut(id)
    }

    fn insert(&mut self, id: K, value: V) -> Option<V> {
        self.insert(id, value)
    }

    fn remove(&mut self, id: &K) -> Option<V> {
        self.remove(id)
    }
}

impl<Objects, Cells> Deref for WithOptions<Objects, Cells> {
    type Target = Objects;

    fn deref(&self) -> &Objects {
        &self.objects
    }
}

impl<'a, K, V, Cells> IntoIterator for &'a WithOptions<BTreeMap<K, V>, Cells> {
    type Item = (&'a K, &'a V);
    type IntoIter = btree_map::Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.objects.iter()
    }
}

impl<K: Ord + Copy, V: Labelled> From<BTreeMap<K, V>> for TypedMap<K, V> {
    fn from(objects: BTreeMap<K, V>) -> Self {
        let cells = objects.iter().filter_map(|(id, object)| Some((*id, parsed(object)?))).collect();
        Self { objects, cells }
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

impl<Objects: PartialEq, Cells> PartialEq for WithOptions<Objects, Cells> {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects
    }
}

impl<Objects: Eq, Cells> Eq for WithOptions<Objects, Cells> {}

impl<Objects: fmt::Debug, Cells> fmt::Debug for WithOptions<Objects, Cells> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(f)
    }
}

impl<Objects: Serialize, Cells> Serialize for WithOptions<Objects, Cells> {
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
