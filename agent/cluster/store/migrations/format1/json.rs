//! What format 1 has as JSON: the values of `overlay.redb`, and backups. Their numbers do not tell formats 1 and 2
//! apart, so a network without `options` does. Without a network, the two are the same.
//!
//! Whatever has an unexpected form stays as it is, and today's reader reports it.

use overlay_api::model::EndpointId;
use serde_json::{Map, Value, json};

use crate::store::migrations::contents::Contents;

const NETWORK_OPTIONS: &[&str] = &["mtu", "internal", "allow_overlap"];
const SERVICE_OPTIONS: &[&str] =
    &["endpoint_mode", "source_ip", "affinity", "stop_grace_period", "unavailable"];

/// The keys of the values that tell whether a store has format 1.
pub(in crate::store::migrations) const INTENT: &str = "intent-copy";
pub(in crate::store::migrations) const CHANGES: &str = "intent-changes";

/// Converts the state in a backup, if it has format 1.
pub fn convert_backup(state: &mut Value) {
    convert_objects(state, "/intent/networks", "/intent/services");
}

/// Converts the contents of `overlay.redb`. `None` if they do not have format 1.
pub(in crate::store::migrations) fn convert_store(old: &Contents) -> Option<Contents> {
    let mut new = old.clone();
    edit(&mut new, INTENT, |intent| convert_objects(intent, "/networks", "/services"));
    edit(&mut new, CHANGES, |changes| {
        for delta in changes.get_mut(1).and_then(Value::as_array_mut).into_iter().flatten() {
            convert_objects(delta, "/networks/put", "/services/put");
        }
    });
    if new == *old {
        return None;
    }
    edit(&mut new, "attachments", |attachments| {
        for attachment in attachments.as_array_mut().into_iter().flatten() {
            if let Some(id) = derived_id(&attachment["endpoint"]) {
                attachment["endpoint"]["id"] = json!(id);
            }
        }
    });
    Some(new)
}

fn edit(contents: &mut Contents, key: &str, change: impl FnOnce(&mut Value)) {
    let Some(bytes) = contents.values.get_mut(key) else { return };
    let Ok(old) = serde_json::from_slice::<Value>(bytes) else { return };
    let mut new = old.clone();
    change(&mut new);
    if new != old {
        *bytes = new.to_string().into_bytes();
    }
}

/// Converts the networks and services in the maps at these JSON pointers.
fn convert_objects(root: &mut Value, networks: &str, services: &str) {
    for network in without_options(root, networks) {
        gather_options(network, NETWORK_OPTIONS);
    }
    for service in without_options(root, services) {
        gather_options(service, SERVICE_OPTIONS)["health"] = json!("none");
        if let Some(Value::Object(drained)) = service.get_mut("drained") {
            let half = |id: String| id.parse().map_or(id, |id: EndpointId| id.random_half().to_string());
            *drained = std::mem::take(drained).into_iter().map(|(id, since)| (half(id), since)).collect();
        }
    }
}

fn without_options<'a>(
    root: &'a mut Value,
    pointer: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    let objects =
        root.pointer_mut(pointer).and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
    objects.filter_map(Value::as_object_mut).filter(|object| !object.contains_key("options"))
}

fn gather_options<'a>(object: &'a mut Map<String, Value>, names: &[&str]) -> &'a mut Value {
    let options = names.iter().filter_map(|name| object.remove_entry(*name)).collect();
    object.entry("options").or_insert(Value::Object(options))
}

/// The short id and the name of the device come from the first half of the id, so they stay.
fn derived_id(endpoint: &Value) -> Option<EndpointId> {
    let text = |field: &str| endpoint[field].as_str();
    let id: EndpointId = text("id")?.parse().ok()?;
    let address = text("ip4").or(text("ip6"))?.parse().ok()?;
    Some(EndpointId::new(*id.as_bytes(), text("network")?.parse().ok()?, address))
}
