//! Finds the labels that restrict a container or its service, and are empty. Mostly a variable was not set, so such a label
//! must not pass for one that is left out.

use overlay_api::text::{Hinted, items};

use super::spelling::{ALLOW_FROM, is_restriction, usual_spelling};

/// The label of an endpoint with the key of a restricting label that is empty on its container.
pub const EMPTY_LABEL: &str = "docker.empty-label";

/// Whether a label restricts, and has nothing but commas and white space.
pub fn is_empty_restriction(key: &str, value: &str) -> bool {
    items(value).next().is_none() && is_restriction(key)
}

/// The error for an empty restriction with this key.
pub fn empty_restriction(key: &str) -> Hinted {
    let way = if usual_spelling(key) == ALLOW_FROM { "write `any`" } else { "remove the label" };
    Hinted::new(
        format!("the label {} is empty", key.escape_debug()),
        format!("give it a value, and check that its variables are set; for no restriction, {way}"),
    )
}
