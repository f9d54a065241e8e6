//! What a client needs that replaces containers on several hosts, as `overlayctl compose` does.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::http::routes;
use crate::model::{EndpointId, Name, Publish, Seconds};
use crate::{IntentVersion, NodeDetail, UnconfirmedNode};

routes! {
    /// Lists the nodes with their details.
    LIST_NODE_DETAILS: GET "/v1/node-details", gives Json<Vec<NodeDetail>>;
    /// Returns this node's copy of the table of Compose projects, which is as new as its last list of nodes. The content is for
    /// `overlayctl compose`, and may change with each release.
    LIST_PROJECTS: GET "/v1/projects", gives Json<Value>;
    /// Changes the record of a Compose project, or what it has on a node. The body may change with each release.
    CHANGE_PROJECT: POST "/v1/projects/{reference}", takes Json<Value>, gives Json<IntentVersion>;
    /// Checks that no process of any node uses these ports. Returns warnings for the nodes that could not be asked.
    CHECK_PORTS: POST "/v1/check-ports", takes Json<Vec<Publish>>, gives Json<Vec<String>>, only_reads;
    /// Returns warnings for the nodes whose firewalls would drop all clients of these ports. Refuses a port that `DOCKER-USER` restricts.
    CHECK_FIREWALLS: POST "/v1/check-firewalls", takes Json<Vec<Publish>>, gives Json<Vec<String>>, only_reads;
    /// Takes, renews or releases a lock that the managers keep for a short time. Only a manager can ask for one.
    CHANGE_LOCK: POST "/v1/locks", takes Json<LockRequest>, gives Json<LockResponse>;
    /// Asks all nodes that are alive whether they know some endpoints.
    CONFIRM_ENDPOINTS: POST "/v1/confirm-endpoints",
        takes Json<EndpointsConfirm>, gives Json<EndpointsConfirmed>, only_reads;
    /// Returns on which ports an endpoint of this node listens, and how many clients it has.
    ENDPOINT_SOCKETS: GET "/v1/endpoints/{reference}/sockets", gives Json<EndpointSockets>;
}

/// Changes a lock. A lock means only what its clients agree on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LockRequest {
    /// The lock's name.
    pub name: Name,
    /// A text that no other client uses, and by which people recognize this one. It has at most 200 bytes.
    pub holder: String,
    /// What to do.
    pub action: LockAction,
}

impl LockRequest {
    /// A lock ends by itself after this time, unless its holder renews it.
    pub const LIFETIME: Seconds = Seconds(10);

    /// Makes the request.
    pub const fn new(name: Name, holder: String, action: LockAction) -> Self {
        Self { name, holder, action }
    }
}

/// What a client does with a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LockAction {
    /// Takes the lock, unless another client has it.
    Take,
    /// Keeps the lock, unless another client has had it meanwhile.
    Renew,
    /// Ends the lock.
    Release,
}

/// The response to [`LockRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LockResponse {
    /// The other client that is in the way. Without one, the request has succeeded.
    pub held_by: Option<String>,
}

/// Asks whether all nodes know some endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EndpointsConfirm {
    /// The endpoints, at most 100.
    pub endpoints: Vec<EndpointId>,
    /// Whether the nodes must also know that they are healthy, and not drained.
    pub serving: bool,
}

impl EndpointsConfirm {
    /// The largest number of endpoints.
    pub const MAX: usize = 100;

    /// Makes the request.
    pub const fn new(endpoints: Vec<EndpointId>, serving: bool) -> Self {
        Self { endpoints, serving }
    }
}

/// The response to [`EndpointsConfirm`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EndpointsConfirmed {
    /// The nodes that are alive, and have not confirmed.
    pub missing: Vec<UnconfirmedNode>,
    /// The host names of the nodes whose agents are too old for the question.
    pub older: Vec<String>,
}

/// The sockets in an endpoint's network namespace, without those on loopback addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EndpointSockets {
    /// The TCP ports that listen.
    pub tcp: BTreeSet<u16>,
    /// The UDP ports that have no fixed peer.
    pub udp: BTreeSet<u16>,
    /// The number of established connections to the TCP ports.
    pub connections: usize,
}
