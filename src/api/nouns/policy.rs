//! Requests and responses about policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Direction, Name, Policy, PolicyMode, Rule, Selector};
use crate::{TraceQuery, Verdict};

routes! {
    /// Lists the policies.
    LIST_POLICIES: GET "/v1/policies", gives Json<Vec<PolicyRow>>;
    /// Creates a policy. It is no error if it exists exactly like this.
    CREATE_POLICY: POST "/v1/policies", takes Json<Policy>, gives Json<PolicyRow>;
    /// Returns a policy.
    INSPECT_POLICY: GET "/v1/policies/{reference}", gives Json<PolicyRow>;
    /// Changes a policy.
    UPDATE_POLICY: POST "/v1/policies/{reference}", takes Json<PolicyChange>, gives Json<PolicyRow>;
    /// Removes a policy.
    REMOVE_POLICY: DELETE "/v1/policies/{reference}", gives Json<PolicyRow>;
    /// Tells whether the policies allow a connection. No packet is sent.
    CHECK_POLICIES: POST "/v1/policy-check", takes Json<TraceQuery>, gives Json<PolicyCheck>;
    /// Writes the policies that allow what some containers were seen to do, and nothing else.
    SUGGEST_POLICIES: POST "/v1/policy-suggestion", takes Json<SuggestionQuery>, gives Json<Suggestion>;
}

/// A policy, and what it selects at the moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PolicyRow {
    /// The policy.
    #[serde(flatten)]
    pub policy: Policy,
    /// The number of containers that it selects.
    pub containers: usize,
    /// Its selectors that match nothing, and its pending nodes, one line each.
    pub warnings: Vec<String>,
    /// The nodes with containers of it on which it is not known to hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_nodes: Vec<crate::PendingNode>,
}

impl PolicyRow {
    /// Sets the pending nodes, and adds their warnings.
    pub fn set_pending(&mut self, nodes: Vec<crate::PendingNode>) {
        self.warnings.extend(crate::PendingNode::warnings(&nodes));
        self.pending_nodes = nodes;
    }

    /// Makes a row.
    pub const fn new(policy: Policy, containers: usize, warnings: Vec<String>) -> Self {
        Self { policy, containers, pending_nodes: Vec::new(), warnings }
    }
}

/// Changes a policy. Removals come before additions, and fields that are left out do not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct PolicyChange {
    /// The containers that it is for.
    #[serde(rename = "for")]
    pub selector: Option<Selector>,
    /// Its mode.
    pub mode: Option<PolicyMode>,
    /// The rules to remove. A direction that loses its last rule allows nothing.
    pub rules_rm: Vec<DirectedRule>,
    /// The rules to add.
    pub rules_add: Vec<DirectedRule>,
}

/// A rule with its direction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DirectedRule {
    /// The direction.
    pub direction: Direction,
    /// The rule.
    pub rule: Rule,
}

impl DirectedRule {
    /// Makes one.
    pub const fn new(direction: Direction, rule: Rule) -> Self {
        Self { direction, rule }
    }
}

/// What the policies say about a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PolicyCheck {
    /// The worst verdict of its ends.
    pub verdict: Verdict,
    /// The verdicts of the ends that are containers. Backends that get the same one stand there once.
    pub ends: Vec<EndVerdict>,
    /// The nodes of these containers, which enforce the verdict.
    #[serde(default)]
    pub nodes: std::collections::BTreeSet<crate::model::NodeId>,
    /// Those of them on which the verdict may not hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_nodes: Vec<crate::PendingNode>,
    /// Why the verdict may not hold, one line each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What the policies of one container say about a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EndVerdict {
    /// `out` for the client, and `in` for the server.
    pub direction: Direction,
    /// The verdict.
    pub verdict: Verdict,
    /// The policy that allows the connection, or those that restrict this direction and do not.
    pub policies: Vec<Name>,
    /// The rule that allows it, or one that would.
    pub rule: Option<Rule>,
    /// All of this, for people.
    pub message: String,
}

/// Asks for a suggestion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SuggestionQuery {
    /// The containers that the policies are for.
    pub selector: Selector,
    /// The mode that the policies get.
    #[serde(default)]
    pub mode: PolicyMode,
}

/// Suggested policies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Suggestion {
    /// A manifest, which is the same for the same traffic. Its comments mark what is new, wider than seen, or missing.
    pub manifest: String,
    /// What it leaves out, and why it may lack rules, one line each.
    pub warnings: Vec<String>,
}
