//! Requests and responses about services and backends, and the confirmation of changes by all nodes.

use std::net::IpAddr;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::former::{ServiceBody, ServiceCreateBody, ServiceUpdateBody};
use crate::http::routes;
use crate::model::{
    Constraint, EndpointId, HealthState, Invalid, Labels, Name, NodeId, PortRange, Protocol, Publish,
    Seconds, Service, ServiceOptions, ServiceOptionsChange, split_protocol,
};

routes! {
    /// Lists the services.
    LIST_SERVICES: GET "/v1/services", gives Json<Vec<ServiceRow>, Vec<ListedService>>;
    /// Creates a service.
    CREATE_SERVICE: POST "/v1/services",
        takes Json<ServiceCreate, ServiceCreateBody>, gives Json<ServiceChanged>;
    /// Returns a service with its backends.
    INSPECT_SERVICE: GET "/v1/services/{reference}", gives Json<ServiceDetail>;
    /// Changes a service.
    UPDATE_SERVICE: POST "/v1/services/{reference}",
        takes Json<ServiceUpdate, ServiceUpdateBody>, gives Json<ServiceChanged>;
    /// Removes a service.
    REMOVE_SERVICE: DELETE "/v1/services/{reference}", gives Json<Service, ServiceBody>;
    /// Drains a backend, given as `service.endpoint`, or lets it take new flows again.
    UPDATE_BACKEND: POST "/v1/backends/{reference}", takes Json<BackendUpdate>, gives Json<IntentVersion>;
    /// Waits until all nodes that are alive have applied a change.
    CONFIRM: POST "/v1/confirm", takes Json<ConfirmRequest>, gives Json<ConfirmResponse>, only_reads;
}

/// Creates a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "ServiceCreateBody")]
pub struct ServiceCreate {
    /// The service's name.
    pub name: Name,
    /// The names or ids of the service's networks, at least one.
    pub networks: Vec<String>,
    /// The ports to publish.
    pub publish: Vec<Publish>,
    /// How it serves its clients.
    pub options: ServiceOptions,
    /// The user's labels.
    pub labels: Labels,
}

/// Changes a service. Fields that are left out do not change. Removals are applied before additions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "ServiceUpdateBody")]
pub struct ServiceUpdate {
    /// The names or ids of networks to add the service to.
    pub networks_add: Vec<String>,
    /// The names or ids of networks to remove the service from.
    pub networks_rm: Vec<String>,
    /// More ports to publish.
    pub publish_add: Vec<Publish>,
    /// Published ports to close.
    pub publish_rm: Vec<Unpublish>,
    /// The options to change.
    pub options: ServiceOptionsChange,
    /// More constraints that the nodes of its backends must meet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints_add: Vec<Constraint>,
    /// Constraints to remove.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints_rm: Vec<Constraint>,
    /// Labels to add or replace.
    pub labels_add: Labels,
    /// The keys of labels to remove.
    pub labels_rm: Vec<String>,
}

/// A published port or range to close. A range must be the same as when it was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unpublish {
    /// The published port or range.
    pub published: PortRange,
    /// The protocol of the ports.
    #[serde(default)]
    pub protocol: Protocol,
}

impl FromStr for Unpublish {
    type Err = Invalid;

    /// Parses a published port or range and its protocol, without the target.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let (ports, protocol) = split_protocol(text).map_err(Invalid::new)?;
        let published = ports.parse().map_err(|_| {
            Invalid::new("expected a published port or range such as 8080, 53/udp or 8000-8010, without the address and the target port")
        })?;
        Ok(Self { published, protocol })
    }
}

/// The response to [`ServiceCreate`] and [`ServiceUpdate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceChanged {
    /// The service as it is now.
    #[serde(flatten, serialize_with = "ServiceBody::serialize_from")]
    #[schemars(with = "ServiceBody")]
    pub service: Service,
    /// Possible problems that the managers could not check, one line each.
    pub warnings: Vec<String>,
}

/// A service, as `service ls` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceRow {
    /// The service.
    #[serde(flatten, serialize_with = "ServiceBody::serialize_from")]
    #[schemars(with = "ServiceBody")]
    pub service: Service,
    /// The number of backends.
    pub backends: usize,
    /// The number of backends that take new flows. An ejected one does not count.
    pub backends_active: usize,
}

/// A service in the list, with its egress address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ListedService {
    /// The service, and the numbers of its backends.
    #[serde(flatten)]
    pub row: ServiceRow,
    /// The floating IP from which its backends reach the outside, if they have one in common.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<super::EgressAddress>,
    /// For a service of `overlayctl compose`: how many backends are known to be wanted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backends_wanted: Option<usize>,
}

impl From<ServiceRow> for ListedService {
    fn from(row: ServiceRow) -> Self {
        Self { row, egress: None, backends_wanted: None }
    }
}

/// The details of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceDetail {
    /// The service.
    #[serde(flatten, serialize_with = "ServiceBody::serialize_from")]
    #[schemars(with = "ServiceBody")]
    pub service: Service,
    /// The names of the service's networks, in the order of [`Service::networks`].
    pub network_names: Vec<Name>,
    /// The service's backends, sorted by node and name.
    pub backends: Vec<BackendRow>,
}

/// A backend, as `service ps` shows it: a container, by the endpoint that gets the clients of published ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendRow {
    /// The endpoint's id.
    pub id: EndpointId,
    /// The endpoint's name.
    pub name: Name,
    /// The name of the endpoint's network.
    pub network_name: Name,
    /// The endpoint's addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// The endpoint's node.
    pub node: NodeId,
    /// The host name of the endpoint's node.
    pub hostname: String,
    /// The backend's share of new flows, relative to the other backends. With 0, it gets none.
    pub weight: u16,
    /// Whether the backend takes new flows.
    pub state: BackendState,
    /// What the checks have found out, if the backend is checked.
    pub health: Option<BackendHealth>,
    /// Why the node that sent the response prefers backends on other nodes, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    /// The constraint that the backend's node does not meet, as a text for users. The backend's state is `drained` then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored: Option<String>,
    /// The container's endpoints in the service's other networks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_endpoints: Vec<BackendEndpoint>,
}

impl BackendRow {
    /// The first word of [`BackendRow::standby`] while the backend is ejected.
    pub const EJECTED: &str = "ejected";

    /// Whether it gets no new clients on one of its ports, because it has left clients unanswered there.
    pub fn is_ejected(&self) -> bool {
        self.standby.as_deref().is_some_and(|reason| reason.starts_with(Self::EJECTED))
    }

    /// Whether it counts in [`ServiceRow::backends_active`].
    pub fn is_serving(&self) -> bool {
        self.state == BackendState::Active && !self.is_ejected()
    }

    /// The ids of all of the backend's endpoints.
    pub fn endpoint_ids(&self) -> impl Iterator<Item = EndpointId> {
        std::iter::once(self.id).chain(self.other_endpoints.iter().map(|other| other.id))
    }
}

/// A further endpoint of a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendEndpoint {
    /// The endpoint's id.
    pub id: EndpointId,
    /// The name of the endpoint's network.
    pub network_name: Name,
    /// The endpoint's addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
}

/// What the checks have found out about a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendHealth {
    /// The result.
    pub state: HealthState,
    /// For how long this has been the result, in seconds.
    pub seconds: u64,
    /// Why the backend does not pass the checks.
    pub error: Option<String>,
}

/// Whether a backend takes new flows, and whether existing flows continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackendState {
    /// The backend takes new flows.
    Active,
    /// The backend takes no new flows, because it has not passed a check yet.
    Starting,
    /// The backend takes no new flows, because it fails the checks. Existing flows continue.
    Unhealthy,
    /// The backend was drained. It takes no new flows, and existing ones continue for the service's grace period.
    Draining,
    /// The backend was drained, and the grace period is over. It has no flows.
    Drained,
    /// Like [`BackendState::Draining`], but the backend's node was drained.
    NodeDraining,
    /// Like [`BackendState::Drained`], but the backend's node was drained.
    NodeDrained,
}

/// Drains a backend, or makes it take new flows again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendUpdate {
    /// Whether the backend is drained and takes no new flows.
    pub drained: bool,
}

/// The response to a change: the version of the cluster's state that contains it. The change takes effect on the nodes
/// after this response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IntentVersion {
    /// The version to wait for with [`ConfirmRequest`].
    pub version: u64,
}

/// Waits until all nodes that are alive have applied a version of the cluster's state to their kernels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmRequest {
    /// The version to wait for.
    pub version: u64,
    /// How long to wait. The agent limits the time to a few seconds, so a client may have to ask again.
    pub wait: Seconds,
}

/// The response to [`ConfirmRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmResponse {
    /// The host names of the nodes that have applied the version.
    pub confirmed: Vec<String>,
    /// The nodes that are alive but have not applied the version.
    pub missing: Vec<UnconfirmedNode>,
    /// The host names of the nodes that are down. They were not asked.
    pub down: Vec<String>,
}

/// A node that did not respond or has not applied a version yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnconfirmedNode {
    /// Its host name.
    pub hostname: String,
    /// The reason, as far as known.
    pub cause: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_to_unpublish_has_no_target() {
        let range: Unpublish = "8000-8010/udp".parse().unwrap();
        assert_eq!((range.published.to_string().as_str(), range.protocol), ("8000-8010", Protocol::Udp));
        assert_eq!("80".parse::<Unpublish>().unwrap().protocol, Protocol::Tcp);
        let error = "8080:80".parse::<Unpublish>().unwrap_err().to_string();
        assert!(error.contains("without the address and the target port"));
    }
}
