//! Where the values of a document stand, for error messages.

use std::collections::BTreeMap;

/// The line of a value, and those of its entries. The key of a list's item is its position, from 0.
#[derive(Debug, Default)]
pub struct Lines {
    line: usize,
    inner: BTreeMap<String, Lines>,
}

impl Lines {
    /// Records the line of an entry.
    pub(super) fn add(&mut self, key: String, line: usize) -> &mut Self {
        self.inner.entry(key).or_insert(Self { line, inner: BTreeMap::new() })
    }

    /// Renames the keys that have `depth` keys before them.
    pub(crate) fn respell(&mut self, depth: usize, rename: &impl Fn(&str) -> String) {
        match depth.checked_sub(1) {
            Some(depth) => self.inner.values_mut().for_each(|inner| inner.respell(depth, rename)),
            None => {
                self.inner =
                    std::mem::take(&mut self.inner).into_iter().map(|(key, it)| (rename(&key), it)).collect();
            }
        }
    }

    /// The line of the value that these keys lead to. For one that is missing or that an alias has brought, it is the line
    /// of the nearest value around it.
    pub fn of(&self, keys: &[&str]) -> usize {
        let inner = keys.split_first().and_then(|(key, rest)| Some(self.inner.get(*key)?.of(rest)));
        inner.unwrap_or(self.line.max(1))
    }
}
