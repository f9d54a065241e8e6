//! Finds policies under a key that nobody reads. Keys that start with `x-` are the user's, so nothing else refuses them.

use overlay_api::ApiError;

use super::entry::Entry;
use crate::services::yaml::Value;

/// The key of a Compose file that has the project's policies.
pub const COMPOSE_KEY: &str = "x-overlay-policies";
/// The key of a manifest that has its policies.
pub(super) const MANIFEST_KEY: &str = "policies";

/// So many wrong letters make a key a misspelling.
const MAX_TYPOS: usize = 2;
/// Other tools may use these keys too, so they count only if they have policies.
const GUESSES: [&str; 7] = [
    "policies",
    "x-policies",
    "x-policy",
    "x-network-policies",
    "x-network-policy",
    "x-overlay",
    "x-overlay-rules",
];

/// Whether a key is [`COMPOSE_KEY`], or a misspelling of it.
pub fn resembles_compose_key(key: &str) -> bool {
    let usual = key.to_ascii_lowercase().replace(['_', '.'], "-");
    let is_near = |right: &str| {
        usual.len().abs_diff(right.len()) <= MAX_TYPOS && strsim::osa_distance(&usual, right) <= MAX_TYPOS
    };
    usual.starts_with("x-") && (is_near(COMPOSE_KEY) || is_near("x-overlay-policy"))
}

pub(super) fn check_manifest(top: &Entry<'_>) -> Result<(), ApiError> {
    let hint = "a manifest has them under the top-level key `policies`; \
                for a Compose file with `x-overlay-policies`, run `overlayctl compose up`";
    check(top, MANIFEST_KEY, hint)
}

pub(super) fn check_compose_file(top: &Entry<'_>) -> Result<(), ApiError> {
    let hint = "write them under the top-level key `x-overlay-policies`, \
                as in `x-overlay-policies: {db: {for: service=db, in: [service=web]}}`";
    check(top, COMPOSE_KEY, hint)
}

fn check(top: &Entry<'_>, right_key: &str, hint: &str) -> Result<(), ApiError> {
    let has_right_key = top.value.get(right_key).is_some();
    for (key, entry) in top.fields().filter(|(key, _)| *key != right_key) {
        let found = if is_for_policies(key, entry.value) {
            // Aliases can use the anchors only in this file.
            let is_for_aliases = entry.lines.holds_anchors() && (has_right_key || !has_policy(entry.value));
            (!is_for_aliases).then_some(entry)
        } else if key.starts_with("x-") {
            None
        } else {
            find_below(&entry)
        };
        if let Some(entry) = found {
            return Err(entry.error("policies under this key would be ignored", hint));
        }
    }
    Ok(())
}

fn find_below<'a>(entry: &Entry<'a>) -> Option<Entry<'a>> {
    entry.fields().find_map(
        |(key, inner)| {
            if is_for_policies(key, inner.value) { Some(inner) } else { find_below(&inner) }
        },
    )
}

fn is_for_policies(key: &str, value: &Value) -> bool {
    resembles_compose_key(key) || (GUESSES.contains(&key) && has_policy(value))
}

/// Whether a value is a policy, or has one at any depth.
fn has_policy(value: &Value) -> bool {
    match value {
        Value::Map(map) => {
            let has_rules = ["in", "out"].iter().any(|key| map.contains_key(*key));
            has_rules || map.values().any(has_policy)
        }
        Value::List(items) => items.iter().any(has_policy),
        _ => false,
    }
}
