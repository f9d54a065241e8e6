//! Labels and environment variables, which a file writes as a mapping, or as a list of `KEY=VALUE`.

use std::collections::BTreeSet;

use super::conversion::Conversion;
use super::variables;
use overlay_core::services::yaml::{Map, Value};

/// Reads either form. The keys are spelled as in a list, where Docker replaces variables in them.
pub(super) fn read(value: Option<&Value>) -> Map {
    let pair = |entry: String| match variables::split(&entry, '=')[..] {
        [key, _, ..] => (key.to_owned(), entry[key.len() + 1..].into()),
        _ => (entry, Value::Null),
    };
    match value {
        None => Map::new(),
        Some(Value::Map(map)) => {
            map.iter().map(|(key, value)| (variables::escaped(key), value.clone())).collect()
        }
        Some(list) => list.items().iter().filter_map(Value::text).map(pair).collect(),
    }
}

/// Adds pairs. Each replaces the pair that has its key, however variables spell that key.
pub(super) fn extend(pairs: &mut Map, more: Map, conversion: &Conversion<'_>) {
    let keys: BTreeSet<_> = more.keys().filter_map(|key| conversion.preview(key)).collect();
    pairs.retain(|key, _| {
        more.contains_key(key) || conversion.preview(key).is_none_or(|key| !keys.contains(&key))
    });
    pairs.extend(more);
}

/// Writes a mapping, unless a key has a variable: Compose replaces none in the keys of a mapping.
pub(super) fn write(pairs: Map) -> Value {
    if !pairs.keys().any(|key| key.contains('$')) {
        return Value::Map(pairs);
    }
    let entry = |(key, value): (String, Value)| match value.text() {
        Some(value) => format!("{key}={value}").into(),
        None => key.into(),
    };
    Value::List(pairs.into_iter().map(entry).collect())
}
