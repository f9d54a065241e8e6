//! Reads the JSON that Compose and Docker print. A value that is missing, or of another type, counts as empty.

use std::collections::BTreeSet;

use chrono::DateTime;
use serde_json::{Map, Value};

/// The text of a setting, or an empty one.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The map below a key, which is made if there is none.
pub(super) fn section<'a>(parent: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    match parent.entry(key).or_insert(Value::Null) {
        Value::Object(map) => map,
        other => {
            *other = Value::Object(Map::new());
            other.as_object_mut().expect("it has just become a map")
        }
    }
}

pub(super) fn unix_millis(text: &str) -> Option<i64> {
    DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp_millis())
}

/// Reads a map whose keys are like `80/tcp`.
pub(super) fn tcp_ports(ports: &Value) -> BTreeSet<u16> {
    entries(ports).filter_map(|(port, _)| port.trim_end_matches("/tcp").parse().ok()).collect()
}

/// Keeps Compose from replacing variables a second time. It replaces none in keys.
pub(super) fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(list) => list.iter_mut().for_each(escape),
        Value::Object(map) => map.values_mut().for_each(escape),
        _ => {}
    }
}
