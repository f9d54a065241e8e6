//! Makes networks, services and policies as a manifest says.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Name, text_enum};
use crate::{PendingNode, PolicyImpact};

routes! {
    /// Makes networks, services and policies as a manifest says.
    APPLY: POST "/v1/apply", takes Json<Apply>, gives Json<AppliedManifest>, takes_file, secrets(&["/content"]);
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

/// All that has happened to the objects of a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AppliedManifest {
    /// The networks and services.
    #[serde(flatten)]
    pub applied: Applied,
    /// The policies of the manifest, and then those that were removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<AppliedChange>,
    /// The floating IPs of the manifest, and then those that were removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<AppliedChange>,
    /// What the change of policies does. There is none if no policy changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<PolicyImpact>,
    /// The nodes that may not enforce the manifest's policies yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_nodes: Vec<PendingNode>,
}

/// What has happened to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AppliedChange {
    /// Its name.
    pub name: Name,
    /// What has happened to it.
    pub result: ApplyResult,
    /// As [`AppliedObject::differences`].
    pub differences: Vec<Difference>,
}

impl From<Applied> for AppliedManifest {
    fn from(applied: Applied) -> Self {
        Self { applied, policies: Vec::new(), addresses: Vec::new(), impact: None, pending_nodes: Vec::new() }
    }
}

impl AppliedChange {
    /// Makes one.
    pub const fn new(name: Name, result: ApplyResult, differences: Vec<Difference>) -> Self {
        Self { name, result, differences }
    }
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
