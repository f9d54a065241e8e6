//! Changes of several policies in one step, and what a change does to connections.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Direction, Name, Peer, Policy, Ports, Rule, Selector};
use crate::{PolicyChange, PolicyRow, Verdict};

routes! {
    /// Creates, changes and removes policies in one step, and tells what that does to connections.
    EDIT_POLICIES: POST "/v1/policy-edits", takes Json<PolicyEdits>, gives Json<EditedPolicies>, takes_file;
}

/// Changes policies: all of them, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct PolicyEdits {
    /// A policy to create. It is no error if it exists exactly like this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create: Option<Policy>,
    /// The names of the policies that get `change` and `open`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub update: Vec<String>,
    /// What changes in each of them.
    pub change: PolicyChange,
    /// The directions that they no longer restrict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<Direction>,
    /// The policies to create or to replace, with exactly these labels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub put: Vec<Policy>,
    /// The policies to remove, if they exist.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<Name>,
    /// Makes all checks, but no change.
    pub dry_run: bool,
    /// Asks no node for its connections, and leaves `impact` out.
    pub without_impact: bool,
}

/// The response to [`PolicyEdits`]. After a dry run, it tells what would have happened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EditedPolicies {
    /// The policies that the request names, as they are now. Those that were removed are as they were.
    pub policies: Vec<PolicyRow>,
    /// What the user may not expect, one line each.
    pub warnings: Vec<String>,
    /// What the change does. There is none if no policy changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impact: Option<PolicyImpact>,
}

/// What a change of policies does to connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct PolicyImpact {
    /// The number of running containers that get other rules.
    pub containers: usize,
    /// The connections that get a worse verdict. Those that are dropped and in use come first.
    pub denied: Vec<AffectedConnection>,
    /// The recorded connections that get a better verdict.
    pub allowed: Vec<AffectedConnection>,
    /// What running containers accept or reach anew, whether or not anybody has tried it.
    pub admitted: Vec<Admission>,
    /// The number of entries for which these three lists have no room.
    pub omitted: usize,
    /// Since when all of those containers are recorded, in seconds since the Unix epoch. There is none if one is not.
    pub recorded_since: Option<u64>,
    /// What is not known, one line each. Unless this is empty, more may be denied than `denied` has.
    pub unknown: Vec<String>,
    /// What else the user may not expect, one line each.
    pub warnings: Vec<String>,
    /// The request that restores the former policies.
    pub undo: PolicyEdits,
    /// The shell command that restores the former policies. Only `overlayctl` fills it in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_command: Option<String>,
}

/// The connections from one client to one port of a server, if a change gives them another verdict. Replicas count as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AffectedConnection {
    /// The client, as a rule would name it.
    pub from: Peer,
    /// The server.
    pub to: Peer,
    /// The server's port. There is none if the client has only looked the name up.
    pub port: Option<Ports>,
    /// The verdict before the change.
    pub before: Verdict,
    /// The verdict after it.
    pub after: Verdict,
    /// Whether that holds for all of them. It may depend on the replica, or on an address or a name that is not recorded.
    pub certain: bool,
    /// The policies that do not allow them after the change.
    pub policies: Vec<Name>,
    /// How many were recorded.
    pub count: u64,
    /// When the latest was recorded, in seconds since the Unix epoch.
    pub last_seen: Option<u64>,
    /// Whether one is open now.
    pub open: bool,
    /// Whether one is open, or has passed in the last hour.
    pub in_use: bool,
    /// Whether they come through a published port.
    pub published: bool,
}

impl AffectedConnection {
    /// Makes one of which nothing is known yet.
    pub const fn new(from: Peer, to: Peer, port: Option<Ports>) -> Self {
        Self {
            from,
            to,
            port,
            before: Verdict::Allowed,
            after: Verdict::Allowed,
            certain: true,
            policies: Vec::new(),
            count: 0,
            last_seen: None,
            open: false,
            in_use: false,
            published: false,
        }
    }
}

/// Connections that the policies of some containers have dropped, and let pass after a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Admission {
    /// The containers.
    pub containers: Selector,
    /// Who opens the connections.
    pub direction: Direction,
    /// The new rule. There is none if no policy enforces the direction any more, so that all connections pass.
    pub rule: Option<Rule>,
    /// Some of the running containers that the rule means.
    pub examples: Vec<Selector>,
}
