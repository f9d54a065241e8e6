//! The differences between two ordered maps.

use std::collections::{BTreeMap, BTreeSet};

/// The keys at which two maps differ.
pub(crate) fn differences<K: Ord + Copy, V: PartialEq>(
    new: &BTreeMap<K, V>,
    old: &BTreeMap<K, V>,
) -> BTreeSet<K> {
    changed(new, old).map(|(key, _)| key).chain(removed(new, old)).copied().collect()
}

/// Returns the entries of `new` that are missing in `old` or have another value there. The maps are traversed
/// in parallel, because 100,000 lookups would take ten times as long.
pub(crate) fn changed<'a, K: Ord, V: PartialEq>(
    new: &'a BTreeMap<K, V>,
    old: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let mut old = old.iter().peekable();
    new.iter().filter(move |entry| {
        while old.next_if(|(key, _)| *key < entry.0).is_some() {}
        old.peek() != Some(entry)
    })
}

/// Returns the keys of `old` that are missing in `new`, in the same way.
pub(crate) fn removed<'a, K: Ord, V>(
    new: &'a BTreeMap<K, V>,
    old: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let mut new = new.keys().peekable();
    old.keys().filter(move |key| {
        while new.next_if(|wanted| wanted < key).is_some() {}
        new.peek() != Some(key)
    })
}
