//! Describes changes of the intent in the words of `overlayctl`'s flags, with the values before and after. The values of labels
//! never appear, because they may be secrets.

use std::collections::{BTreeMap, BTreeSet};

use super::settings::{Settings, network_request, service_request};
use super::{floating, policies};
use crate::cluster::intent::{Command, Intent, State, apply};
use crate::cluster::model::{Network, Node, Service};

/// An object's keys with their values. A list may have a pair for each item.
type Pairs = BTreeSet<(String, String)>;

/// Returns a line for each object that `command` changes, or `None` if the command does not apply to `before`.
pub fn describe_command(before: &Intent, command: &Command) -> Option<Vec<String>> {
    let mut state = State::without_secrets(before.clone());
    let line = match command {
        Command::RotateToken { manager: true, .. } => "the managers' join token was rotated",
        Command::RotateToken { manager: false, .. } => "the workers' join token was rotated",
        Command::AddCa(_) => "a rotation of the CA was started",
        Command::RequestGossipKeyRotation => "a rotation of the gossip key was started",
        _ => {
            if command.level() > before.level() {
                apply(&mut state, &Command::RaiseLevel(command.level())).ok()?;
            }
            apply(&mut state, command).ok()?;
            return Some(describe_changes(before, &state.intent));
        }
    };
    Some(vec![line.to_owned()])
}

/// Returns a line for each object in which two intents differ.
pub fn describe_changes(before: &Intent, after: &Intent) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add =
        |object: String, what: Option<String>| lines.extend(what.map(|what| format!("{object} {what}")));
    add("the cluster".to_owned(), describe([before, after].map(|intent| Some(cluster_pairs(intent)))));
    for (_, old, new) in after.nodes.changes_since(&before.nodes) {
        let Some(node) = new.or(old) else { continue };
        add(format!("node {}", node.hostname), describe([old, new].map(|node| node.map(node_pairs))));
    }
    for (_, old, new) in after.networks.changes_since(&before.networks) {
        let Some(network) = new.or(old) else { continue };
        add(format!("network {}", network.name), network_changes(old, new));
    }
    for (_, old, new) in after.services.changes_since(&before.services) {
        let Some(service) = new.or(old) else { continue };
        add(format!("service {}", service.name), service_changes((before, old), (after, new)));
        let (Some(old), Some(new)) = (old, new) else { continue };
        for (one, other, what) in [(new, old, "was drained"), (old, new, "is no longer drained")] {
            for backend in one.drained.keys().filter(|backend| !other.drained.contains_key(backend)) {
                add(format!("backend {} of {}", backend.short(), service.name), Some(what.to_owned()));
            }
        }
    }
    for (name, old, new) in after.policies.changes_since(&before.policies) {
        add(format!("policy {name}"), describe([old, new].map(|policy| policy.map(policies::settings))));
    }
    for (name, old, new) in after.floating.changes_since(&before.floating) {
        add(format!("address {name}"), describe([old, new].map(|address| address.map(floating::settings))));
    }
    lines
}

/// Says what has happened to a network, as the end of a sentence about it.
pub(crate) fn network_changes(old: Option<&Network>, new: Option<&Network>) -> Option<String> {
    let is_update = old.is_some() && new.is_some();
    describe(
        [old, new]
            .map(|network| Some(Settings::of_network(&network_request(network?)).into_pairs(is_update))),
    )
}

/// Says what has happened to a service, as the end of a sentence about it.
pub(crate) fn service_changes(
    old: (&Intent, Option<&Service>),
    new: (&Intent, Option<&Service>),
) -> Option<String> {
    let is_update = old.1.is_some() && new.1.is_some();
    describe([old, new].map(|(intent, service)| {
        Some(Settings::of_service(&service_request(intent, service?)).into_pairs(is_update))
    }))
}

fn cluster_pairs(intent: &Intent) -> Pairs {
    let options =
        intent.options().with_defaults().given().map(|(option, value)| (option.flag.to_owned(), value));
    options.chain([("encrypt".to_owned(), intent.encryption().wanted.to_string())]).collect()
}

fn node_pairs(node: &Node) -> Pairs {
    let role = if node.manager { "manager" } else { "worker" };
    let own = [
        ("role", role.to_owned()),
        ("availability", node.availability.to_string()),
        ("advertise_addr", node.addr.to_string()),
    ];
    let labels = node.labels.iter().map(|(key, value)| (format!("labels.{key}"), value.clone()));
    labels.chain(own.map(|(key, value)| (key.to_owned(), value))).collect()
}

fn describe([old, new]: [Option<Pairs>; 2]) -> Option<String> {
    let verb = match (&old, &new) {
        _ if old == new => return None,
        (None, _) => "created",
        (_, None) => "removed",
        _ => "changed",
    };
    let is_update = old.is_some() && new.is_some();
    let [old, new] = [old, new].map(Option::unwrap_or_default);
    let mut by_key = BTreeMap::<&str, [Vec<&str>; 2]>::new();
    for pair @ (key, value) in old.symmetric_difference(&new) {
        let shown = if key.starts_with("labels.") { "…" } else { value };
        by_key.entry(key).or_default()[usize::from(new.contains(pair))].push(shown);
    }
    let words = |values: &[&str]| if values.is_empty() { "(unset)".to_owned() } else { values.join(", ") };
    let settings = by_key.into_iter().map(|(key, values)| match &values {
        [from, to] if is_update => format!("{} {} -> {}", flag(key), words(from), words(to)),
        _ => format!("{} {}", flag(key), words(&values.concat())),
    });
    Some(format!("was {verb}: {}", settings.collect::<Vec<_>>().join("; ")))
}

/// Returns the flag that sets a manifest's key.
fn flag(key: &str) -> String {
    if let Some(label) = key.strip_prefix("labels.") {
        return format!("--label {label}");
    }
    let name = match key {
        // No flag sets these.
        "role" | "ips" => return key.to_owned(),
        "networks" | "subnets" | "gateways" | "constraints" => key.trim_end_matches('s'),
        "shared_addresses" => "shared-address",
        "return_path" => "return",
        "mtu" => "opt mtu",
        _ => key,
    };
    format!("--{}", name.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::intent::ServiceChange;
    use crate::fixtures::{cluster, create, create_service, network, service};

    #[test]
    fn a_change_has_its_flags_and_values_but_no_values_of_labels() {
        let mut intent = cluster(1);
        let blue = create(1, "blue", &["10.1.0.0/24"]);
        assert_eq!(
            describe_command(&intent, &Command::CreateNetwork(blue.clone())).unwrap(),
            ["network blue was created: --subnet 10.1.0.0/24"]
        );
        network(&mut intent, blue).unwrap();
        let id = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap().id;
        let labels = [("overlay.bandwidth.out", "1mbit"), ("password", "secret")];
        let labels_add = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let mut after = intent.clone();
        let change = ServiceChange { labels_add, ..ServiceChange::default() };
        crate::fixtures::apply(&mut after, &Command::UpdateService { id, change }).unwrap();
        assert_eq!(
            describe_changes(&intent, &after),
            ["service web was changed: --bandwidth-out (unset) -> 1mbit; --label password (unset) -> …"]
        );
    }
}
