//! The traffic counters of services.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{EndpointId, Name, ServiceId};
use crate::{DropCount, UnconfirmedNode};

routes! {
    /// Returns the traffic counters of all services.
    STATS: GET "/v1/stats", gives Json<Stats>;
    /// Returns the traffic counters of one service.
    SERVICE_STATS: GET "/v1/stats/{reference}", gives Json<Stats>;
    /// Returns what has become of attempts to open TCP connections, and the dropped packets of endpoints.
    CONNECTION_STATS: GET "/v1/connection-stats", gives Json<ConnectionStats>;
}

/// The traffic counters of services, summed over all nodes that are alive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stats {
    /// The services, sorted by name.
    pub services: Vec<ServiceStats>,
    /// The nodes that are alive but did not respond. Their counters are missing in the sums.
    pub missing: Vec<UnconfirmedNode>,
    /// The host names of the nodes that are down. Their counters are missing in the sums too.
    pub down: Vec<String>,
}

/// The counters of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceStats {
    /// The service's id.
    pub id: ServiceId,
    /// The service's name.
    pub name: Name,
    /// The service's backends, sorted by node and name.
    pub backends: Vec<BackendStats>,
    /// The dropped packets by reason. Reasons without packets are left out.
    pub drops: BTreeMap<String, DropCount>,
}

/// The counters of a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendStats {
    /// The endpoint's id.
    pub id: EndpointId,
    /// The endpoint's name.
    pub name: Name,
    /// The host name of the backend's node.
    pub hostname: String,
    /// The packets that clients sent to the backend. Each node counts the packets that it forwards itself, from the
    /// moment when it learns of the backend.
    #[serde(flatten)]
    pub counts: Counts,
}

/// The packets that clients sent to a backend. Replies are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// The number of new flows.
    pub flows: u64,
    /// The number of packets.
    pub packets: u64,
    /// The number of bytes, counted from the IP header on.
    pub bytes: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.flows += other.flows;
        self.packets += other.packets;
        self.bytes += other.bytes;
    }
}

/// What has become of attempts to open TCP connections. Each node counts from the start of its agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct ConnectionStats {
    /// The attempts that have arrived at each backend, by its id.
    pub backends: BTreeMap<EndpointId, Outcomes>,
    /// The nodes that have answered, sorted by host name.
    pub nodes: Vec<NodeConnections>,
}

/// What one node has counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeConnections {
    /// The node's host name.
    pub hostname: String,
    /// The attempts of the clients that have asked this node for a published port, by the service's id.
    pub ingress: BTreeMap<ServiceId, Outcomes>,
    /// The attempts of its endpoints to reach the host and the outside.
    pub outside: Outcomes,
    /// The dropped packets of its endpoints, by the endpoint's name and the reason.
    pub drops: BTreeMap<String, BTreeMap<String, u64>>,
}

/// What has become of some attempts to open a TCP connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Outcomes {
    /// All attempts. They include those that a client outside has dropped without a word, as scanners do.
    pub attempts: u64,
    /// Those that were accepted within two seconds.
    pub answered: u64,
    /// Those that were reset.
    pub refused: u64,
    /// Those whose clients have waited in vain for two seconds.
    pub unanswered: u64,
    /// The time that the accepted ones took together, in microseconds.
    pub answer_micros: u64,
}

impl Outcomes {
    /// The mean time until the answer in microseconds, if there was one.
    pub const fn mean_micros(&self) -> Option<u64> {
        self.answer_micros.checked_div(self.answered)
    }

    /// What was added after `before`. A counter that has become smaller has started again.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        if self.attempts < before.attempts { self } else { self.combine(before, u64::saturating_sub) }
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            attempts: with(self.attempts, other.attempts),
            answered: with(self.answered, other.answered),
            refused: with(self.refused, other.refused),
            unanswered: with(self.unanswered, other.unanswered),
            answer_micros: with(self.answer_micros, other.answer_micros),
        }
    }
}

impl std::ops::AddAssign for Outcomes {
    fn add_assign(&mut self, other: Self) {
        *self = self.combine(other, u64::saturating_add);
    }
}
