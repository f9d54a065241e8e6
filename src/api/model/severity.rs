//! How bad a fault is.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How bad a fault is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Little or nothing is lost so far.
    #[default]
    Warning,
    /// Traffic is lost, or the cluster cannot be changed.
    Error,
}
