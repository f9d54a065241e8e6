//! Finds ports whose address or mode is empty. Without its variable, Compose reads `${ADDRESS}:80:80` as `80:80`, which is
//! open on all addresses of all hosts.

use overlay_api::text::Hinted;
use overlay_core::services::yaml::{Document, Value};
use serde_json::Value as Json;

use super::written::FileReader;
use crate::variables;

/// Checks the ports of one document. `config` asks for Compose's output, because a port is harmless if its profile is inactive,
/// or if a later file replaces it.
pub(super) fn check(
    file: &str,
    (document, lines): &Document,
    reader: &FileReader<'_>,
    config: &dyn Fn() -> Option<Json>,
) -> Result<(), Hinted> {
    for (name, service) in document.get("services").into_iter().flat_map(Value::entries) {
        for port in service.get("ports").into_iter().flat_map(Value::items) {
            if let Some((key, published)) = empty_part(port, reader)
                && config().is_some_and(|config| has_port_without(&config, key, &reader.expanded(&published)))
            {
                let line = lines.of(&["services", name, "ports"]);
                return Err(Hinted::new(
                    format!(
                        "{file}: line {line}: services.{name}.ports: the {key} of the port {published} is empty"
                    ),
                    "set its variable, or write \"${NAME:-}\" if the port may be open everywhere",
                ));
            }
        }
    }
    Ok(())
}

/// The key of a port's empty restriction, and its published port as it is written.
fn empty_part(port: &Value, reader: &FileReader<'_>) -> Option<(&'static str, String)> {
    let is_empty = |text: &str| {
        variables::used_in(text).all(|variable| variable.default().is_none())
            && reader.expanded(text).trim_matches(['[', ']', ' ']).is_empty()
    };
    if let Some(text) = port.text() {
        let [address, published, _] = variables::split(&text, ':')[..] else { return None };
        return is_empty(address).then(|| ("host_ip", published.to_owned()));
    }
    let part = |key| port.get(key).and_then(Value::text);
    let key = ["host_ip", "mode"].into_iter().find(|key| part(*key).is_some_and(|text| is_empty(&text)))?;
    Some((key, part("published").unwrap_or_default()))
}

/// Whether Compose's output has this published port without a value for `key`. The output splits most ranges.
fn has_port_without(config: &Json, key: &str, published: &str) -> bool {
    let services = config["services"].as_object().into_iter().flatten();
    services.filter_map(|(_, service)| service["ports"].as_array()).flatten().any(|port| {
        let part = |key: &str| port[key].as_str().unwrap_or_default();
        part(key).trim().is_empty() && part("published").split('-').next() == published.split('-').next()
    })
}
