//! Follows how Compose merges the policies of several files.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Rule;
use overlay_api::text::Hinted;
use overlay_core::services::yaml::Value;

use super::written::WrittenPolicy;

/// The policies of the files so far.
#[derive(Default)]
pub(super) struct Merged {
    /// What each file has of each policy.
    parts: BTreeMap<String, Vec<Value>>,
    /// The policies and directions that have rules.
    with_rules: BTreeSet<(String, String)>,
}

impl Merged {
    /// What the files have of the policy with this name.
    pub(super) fn parts(&self, name: &str) -> &[Value] {
        self.parts.get(name).map_or(&[], Vec::as_slice)
    }

    /// Adds a policy of the next file.
    pub(super) fn add(&mut self, policy: &WrittenPolicy<'_>) -> Result<(), Hinted> {
        self.parts.entry(policy.name.to_owned()).or_default().push(policy.value.clone());
        let mut directions =
            policy.value.entries().filter(|(key, _)| ["in", "out", "ingress", "egress"].contains(key));
        directions.try_for_each(|(key, rules)| self.add_direction(policy, key, rules))
    }

    /// Refuses what looks as if it closed a direction, and does not.
    fn add_direction(&mut self, policy: &WrittenPolicy<'_>, key: &str, rules: &Value) -> Result<(), Hinted> {
        let tag = policy.lines.below(key).tag.as_deref();
        let direction = (policy.name.to_owned(), key.to_owned());
        let hint = format!("write `{key}: !override []` to allow nothing");
        if policy.replaces || tag.is_some() {
            self.with_rules.remove(&direction);
        }
        if tag == Some("!reset") {
            if matches!(rules, Value::List(_)) {
                let hint = format!("{hint}, or `{key}: !reset null` to allow all");
                return Err(policy.error(&format!("!reset removes `{key}`, which allows all"), &hint));
            }
        } else if !rules.items().is_empty() && *rules != Value::from(Rule::NONE) {
            self.with_rules.insert(direction);
        } else if self.with_rules.contains(&direction) {
            let cause = format!("Compose appends lists, so `{key}` would keep the rules of an earlier file");
            return Err(policy.error(&cause, &hint));
        }
        Ok(())
    }
}
