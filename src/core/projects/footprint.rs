//! The part of a host's footprint that the cluster reads. `overlayctl compose` owns the rest.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Map, Value};

/// The start of the key of a footprint's label. The project's name follows.
pub const FOOTPRINT_PREFIX: &str = "overlay.compose.";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FootprintSummary {
    pub(super) services: BTreeSet<String>,
    pub(super) completed: BTreeSet<String>,
    pub(super) data: BTreeMap<String, BTreeSet<String>>,
    /// See [`stamped`].
    pub(super) recorded: bool,
}

/// Adds to a footprint's label that its writer also keeps the project's record. An `overlayctl` of 0.3.0 drops this field,
/// which shows that the project has changed and its record has not.
pub fn stamped(label: &str) -> Option<String> {
    let mut fields: Map<String, Value> = serde_json::from_str(label).ok()?;
    fields.insert("recorded".to_owned(), true.into());
    serde_json::to_string(&fields).ok()
}
