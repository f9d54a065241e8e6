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
