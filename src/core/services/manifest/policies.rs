//! Compares and writes the policies of a manifest.

use std::collections::BTreeSet;

use overlay_api::Difference;
use overlay_api::model::{Direction, Policy, PolicyMode, Rule};

use super::policy_reader::AS_WRITTEN;
use super::settings::{item_differences, mapping};
use crate::services::yaml::{Map, Value};

const DIRECTIONS: [Direction; 2] = [Direction::In, Direction::Out];

/// What must change, so that a policy is as wanted.
pub fn differences(present: Option<&Policy>, wanted: &Policy) -> Vec<Difference> {
    item_differences(&present.map(settings).unwrap_or_default(), &settings(wanted))
}

/// Its keys with their values, one for each rule.
pub(super) fn settings(policy: &Policy) -> BTreeSet<(String, String)> {
    let closed =
        DIRECTIONS.into_iter().filter(|direction| policy.rules(*direction).is_some_and(<[_]>::is_empty));
    let closed = closed.map(|direction| (direction.to_string(), Rule::NONE.to_owned()));
    let rules = policy.all_rules().map(|(direction, rule)| (direction.to_string(), rule.to_string()));
    let labels = policy.labels.iter().map(|(key, value)| (format!("labels.{key}"), value.clone()));
    let own = [("for".to_owned(), policy.selector.to_string()), ("mode".to_owned(), policy.mode.to_string())];
    own.into_iter().chain(closed).chain(rules).chain(labels).collect()
}

/// A policy as `export` writes it.
pub(super) fn write(policy: &Policy) -> Map {
    let mut all = Map::from_iter([("for".to_owned(), policy.selector.to_string().into())]);
    all.extend(
        (policy.mode != PolicyMode::default()).then(|| ("mode".to_owned(), policy.mode.as_str().into())),
    );
    // An earlier release has stored it, or it has the rules of two releases of a project.
    if policy.check_slips(None).is_err() {
        all.insert(AS_WRITTEN.to_owned(), true.into());
    }
    for direction in DIRECTIONS {
        let item = |rule: &Rule| {
            let mut item = Map::from_iter([(direction.peer_key().to_owned(), rule.peer.to_string().into())]);
            if let Some(ports) = &rule.ports {
                let ports = ports.iter().map(|it| Value::Literal(it.to_string()));
                item.insert("ports".to_owned(), Value::List(ports.collect()));
            }
            Value::Map(item)
        };
        if let Some(rules) = policy.rules(direction) {
            all.insert(direction.to_string(), Value::List(rules.iter().map(item).collect()));
        }
    }
    if !policy.labels.is_empty() {
        all.insert("labels".to_owned(), mapping(&policy.labels));
    }
    all
}
