//! Where the values of a document stand and how they are written, for error messages.

use std::collections::BTreeMap;

/// The line of a value, and those of its entries. The key of a list's item is its position, from 0.
#[derive(Debug, Clone, Default)]
pub struct Lines {
    line: usize,
    inner: BTreeMap<String, Lines>,
    /// What stands between this item and the one before it, if both are in brackets and have no quotes.
    pub comma: Option<Comma>,
    pub(super) has_anchor: bool,
    /// Its tag, such as `!reset`, unless that is one of YAML's own types.
    pub tag: Option<String>,
}

/// The comma between two items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comma {
    /// No space follows it, as in `[a,b]`.
    Tight,
    /// A space follows it, as in `[a, b]`.
    Spaced,
}

impl Lines {
    pub(super) fn at(line: usize) -> Self {
        Self { line, ..Self::default() }
    }

    /// Records the line of an entry.
    pub(super) fn add(&mut self, key: String, line: usize) -> &mut Self {
        self.inner.entry(key).or_insert_with(|| Self::at(line))
    }

    /// Takes over the entries that an alias or a merge key brings, unless it has their keys. They get this value's line.
    pub(super) fn inherit(&mut self, from: &Self) {
        for (key, entry) in &from.inner {
            self.inner.entry(key.clone()).or_insert_with(|| {
                let mut copy = Self { comma: entry.comma, tag: entry.tag.clone(), ..Self::at(self.line) };
                copy.inherit(entry);
                copy
            });
        }
    }

    /// Those of an entry, or else these.
    pub fn below(&self, key: &str) -> &Self {
        self.inner.get(key).unwrap_or(self)
    }

    /// Whether the value has this entry.
    pub fn has(&self, key: &str) -> bool {
        self.inner.contains_key(key)
    }

    /// Whether the value is there for aliases: it has an anchor, or each of its entries is such a value.
    pub fn holds_anchors(&self) -> bool {
        self.has_anchor || !self.inner.is_empty() && self.inner.values().all(Self::holds_anchors)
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
