//! The nodes on which policies are not known to hold.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::text_enum;

/// How many nodes get a warning of their own.
const MAX_WARNINGS: usize = 10;

/// A node that has not confirmed the current policies of its containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PendingNode {
    /// Its host name.
    pub hostname: String,
    /// What is known about its policies.
    pub state: PendingState,
    /// All of this, for people.
    pub message: String,
}

text_enum! {
    /// What is known about the policies of a node.
    "state of a node's policies",
    pub enum PendingState {
        /// The node has not told which policies it has.
        #[default]
        Unknown = "unknown",
        /// The node has told that it has earlier ones.
        Behind = "behind",
    }
}

impl PendingNode {
    /// Makes one.
    pub const fn new(hostname: String, state: PendingState, message: String) -> Self {
        Self { hostname, state, message }
    }

    /// One line for each of the first nodes, and one for the rest.
    pub fn warnings(nodes: &[Self]) -> Vec<String> {
        let (first, rest) = nodes.split_at(nodes.len().min(MAX_WARNINGS));
        let more = (!rest.is_empty()).then(|| format!("{} more nodes may lack policies", rest.len()));
        first.iter().map(|node| node.message.clone()).chain(more).collect()
    }
}
