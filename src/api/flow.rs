//! Requests and responses about a node's flow table.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::flows::{FlowProtocol, FlowScope, FlowState};
use crate::model::Name;

/// Lists this node's flows. A flow must match all filters that are set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowQuery {
    /// Only flows of this service, given by name or id.
    pub service: Option<String>,
    /// Only flows of this backend, given as `service.endpoint`.
    pub backend: Option<String>,
    /// Only flows of this protocol.
    pub protocol: Option<FlowProtocol>,
    /// The maximum number of flows in the response. It is at most [`FlowQuery::MAX_LIMIT`].
    pub limit: usize,
}

impl FlowQuery {
    /// The largest possible `limit`.
    pub const MAX_LIMIT: usize = 100_000;
    /// The name of [`FlowQuery::MAX_LIMIT`] in 3b8f79e.
    pub const MOST: usize = Self::MAX_LIMIT;
}

impl Default for FlowQuery {
    fn default() -> Self {
        Self { service: None, backend: None, protocol: None, limit: 1000 }
    }
}

/// The response to [`FlowQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowList {
    /// The flows with the most recent packets, the latest first.
    pub flows: Vec<FlowRow>,
    /// The number of all flows that match, including those beyond the limit.
    pub total: usize,
}

/// An entry of the flow table, as `flow ls` shows it. It covers one direction of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowRow {
    /// The part of the data path that uses the entry.
    pub scope: FlowScope,
    /// The protocol.
    pub protocol: FlowProtocol,
    /// The name of the packets' network.
    pub network_name: Option<Name>,
    /// The packets' source. For ICMP echo, the port is the identifier.
    pub from: SocketAddr,
    /// The packets' destination.
    pub to: SocketAddr,
    /// The address that replaces the source or the destination, if the packets are translated.
    pub translated: Option<SocketAddr>,
    /// The name of the service.
    pub service: Option<String>,
    /// The name of the backend.
    pub backend: Option<String>,
    /// Whether the backend no longer exists.
    pub backend_gone: bool,
    /// The state of the connection.
    pub state: FlowState,
    /// The time since the last packet, in whole seconds.
    pub idle_seconds: u32,
}

/// Ends flows on this node. The request has either `all` or at least one filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowFlush {
    /// Ends all flows. No filter may be set.
    pub all: bool,
    /// Ends the flows of this service, given by name or id.
    pub service: Option<String>,
    /// Ends the flows of this backend, given as `service.endpoint`.
    pub backend: Option<String>,
}

/// The response to [`FlowFlush`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowsFlushed {
    /// The number of flows that were ended.
    pub flows: usize,
}
