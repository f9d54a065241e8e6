//! Changes of single items in long lists. They are stored beside the list's value, until that is written whole again.

use std::collections::BTreeMap;
use std::ops::Range;

use redb::TableDefinition;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The latest [`Edit`] of each item, as JSON.
pub(super) const EDITS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("edits");

/// Releases up to 0.6.0 add this to the number of the format while the file has edits.
pub(super) const EDITED_FORMAT: u32 = 1000;

/// Adds, replaces or removes one item of a list whose order means nothing.
#[derive(Serialize, Deserialize)]
pub struct Edit {
    list: String,
    id_at: String,
    id: String,
    item: Value,
}

impl Edit {
    /// Lists up to this length should be written whole. That costs little.
    pub const SHORT_LIST: usize = 64;

    /// The JSON pointers (RFC 6901) `list` and `id_at` lead to the list in the value, and to the id in an item. Without `item`, the
    /// edit removes one. Returns `None` for what JSON cannot hold.
    pub fn new(list: &str, id_at: &str, id: impl Serialize, item: Option<impl Serialize>) -> Option<Self> {
        let id = serde_json::to_value(id).ok()?.to_string();
        Some(Self {
            list: list.to_owned(),
            id_at: id_at.to_owned(),
            id,
            item: serde_json::to_value(item).ok()?,
        })
    }

    /// Its key in [`EDITS`], if it belongs to the value with this name.
    pub(super) fn row(&self, name: &str) -> String {
        format!("{name} {} {}", self.list, self.id)
    }
}

/// The range of all [rows](Edit::row) of a value.
pub(super) fn rows(name: &str) -> Range<String> {
    format!("{name} ")..format!("{name}!")
}

/// Applies edits, which are in the order of their rows. Returns `None` if the value lacks one of their lists.
pub(super) fn apply(mut value: Value, edits: &[Edit]) -> Option<Value> {
    for edits in edits.chunk_by(|one, other| one.list == other.list) {
        let Edit { list, id_at, .. } = &edits[0];
        let new = BTreeMap::from_iter(edits.iter().map(|edit| (&edit.id, &edit.item)));
        let items = value.pointer_mut(list)?.as_array_mut()?;
        items.retain(|item| item.pointer(id_at).is_none_or(|id| !new.contains_key(&id.to_string())));
        items.extend(new.into_values().filter(|item| !item.is_null()).cloned());
    }
    Some(value)
}
