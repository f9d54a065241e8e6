//! The service that the labels of a container declare.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{Name, Preference, Publish, is_default};

/// The label by which a container chooses a [`Preference`]. Its service gets the label too, to tell this choice from an operator's.
pub const PREFER_LABEL: &str = "overlay.prefer";

/// A container's wish to be a backend, and how the service shall be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceDeclaration {
    /// The service's name.
    pub service: Name,
    /// The ports to publish.
    #[serde(default)]
    pub publish: BTreeSet<Publish>,
    /// The names of all networks of the container. Some may be the runtime's own.
    #[serde(default)]
    pub networks: BTreeSet<Name>,
    /// The application that the container belongs to, such as a project of Compose.
    #[serde(default)]
    pub project: Option<String>,
    /// Which backends a node gives its clients to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefer: Preference,
}
