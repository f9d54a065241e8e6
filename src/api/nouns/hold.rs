//! Holds: while a container is replaced, new connections to it wait instead of failing.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{EndpointId, Name, Seconds};

routes! {
    /// Begins, renews or ends a hold on this node. While it lasts, TCP SYNs for its endpoints go unanswered. The endpoints keep
    /// their addresses, names and services without a container, and a container of the same name inherits them.
    CHANGE_HOLD: POST "/v1/holds", takes Json<HoldRequest>, gives Json<HoldState>;
    /// Returns the state of a hold on this node.
    INSPECT_HOLD: GET "/v1/holds/{reference}", gives Json<HoldState>;
}

/// No hold lasts longer.
pub const HOLD_TIME: Seconds = Seconds(60);

/// Changes a hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HoldRequest {
    /// The hold's name, which no other client uses.
    pub name: Name,
    /// What to do.
    pub action: HoldAction,
    /// The endpoints of a new hold. A node holds at most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<EndpointId>,
    /// The longest time of a new hold. The default and the maximum are 60 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<Seconds>,
}

impl HoldRequest {
    /// A hold ends by itself after this time, unless its client renews it.
    pub const LEASE: Seconds = Seconds(6);

    /// The largest number of endpoints in all holds of a node.
    pub const MAX_ENDPOINTS: usize = 256;

    /// Makes a request without endpoints.
    pub const fn new(name: Name, action: HoldAction) -> Self {
        Self { name, action, endpoints: Vec::new(), limit: None }
    }
}

/// What a client does with a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HoldAction {
    /// Holds endpoints of this node.
    Begin,
    /// Holds endpoints that another node holds. This node takes their addresses as soon as that one gives them up.
    Adopt,
    /// Keeps the hold for 6 more seconds, unless it has ended.
    Renew,
    /// Returns the addresses to the managers, for the node that has adopted the endpoints. No container may use them.
    GiveUp,
    /// Ends the hold.
    Release,
}

/// The state of a hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HoldState {
    /// Whether the hold exists.
    pub is_active: bool,
    /// Whether this node may use the addresses of all of its endpoints.
    pub has_addresses: bool,
    /// The number of connections on which a container still works for a request from before the hold. Idle ones do not count.
    pub open_requests: usize,
}
