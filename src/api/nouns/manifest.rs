//! Makes networks and services as a manifest says.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Name, text_enum};

routes! {
    /// Makes networks and services as a manifest says.
    APPLY: POST "/v1/apply", takes Json<Apply>, gives Json<Applied>, takes_file, secrets(&["/content"]);
}

/// Applies a manifest: all of it, or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Apply {
    /// The name of the file, for error messages.
    pub file: String,
    /// The manifest, in YAML or JSON.
    pub content: String,
    /// The manifest's name, in place of its own `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// Removes what a manifest of this name has created, unless this one has it too.
    #[serde(default)]
    pub prune: bool,
    /// Makes all checks, but no change.
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to [`Apply`]. After a dry run, it tells what would have happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    /// Whether any object was created, changed or removed.
    pub changed: bool,
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// The networks and services of the manifest, and then those that were removed.
    pub objects: Vec<AppliedObject>,
    /// Possible problems, one line each.
    pub warnings: Vec<String>,
}

/// What has happened to a network or a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedObject {
    /// Whether it is a network or a service.
    pub kind: ObjectKind,
    /// Its name.
    pub name: Name,
    /// What has happened to it.
    pub result: ApplyResult,
    /// The settings that have changed. For a new object, those that are not the defaults.
    pub differences: Vec<Difference>,
}

/// A setting that has another value than it should.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// Its key in a manifest, such as `publish` or `labels.team`.
    pub key: String,
    /// The value in the cluster, if there is one.
    pub from: Option<String>,
    /// The wanted value, if there is one.
    pub to: Option<String>,
}

text_enum! {
    /// The kinds of objects in a manifest.
    "kind",
    pub enum ObjectKind {
        /// A network.
        #[default]
        Network = "network",
        /// A service.
        Service = "service",
    }
}

text_enum! {
    /// What applying a manifest does to an object.
    "result",
    pub enum ApplyResult {
        /// It is as the manifest says already.
        #[default]
        Unchanged = "unchanged",
        /// It is new.
        Created = "created",
        /// It gets other settings.
        Changed = "changed",
        /// It is removed.
        Removed = "removed",
    }
}
