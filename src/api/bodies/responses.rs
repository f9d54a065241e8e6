//! Networks and services as responses show them.

use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use crate::model::{
    Affinity, EndpointMode, Network, NetworkOptions, Seconds, Service, ServiceOptions, SourceIp, Unavailable,
};
use crate::schema::documented_as;

/// The JSON of a network for users. Clients read it as a [`Network`].
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(transform = documented_as::<Network>)]
pub struct NetworkBody {
    /// The network.
    #[serde(flatten)]
    pub network: Network,
    mtu: Option<u16>,
    internal: bool,
    allow_overlap: bool,
}

impl From<Network> for NetworkBody {
    fn from(network: Network) -> Self {
        let NetworkOptions { mtu, internal, allow_overlap, .. } = network.options;
        Self { network, mtu, internal, allow_overlap }
    }
}

impl NetworkBody {
    pub(crate) fn serialize_from<S: Serializer>(network: &Network, serializer: S) -> Result<S::Ok, S::Error> {
        Self::from(network.clone()).serialize(serializer)
    }
}

/// The JSON of a service for users. Clients read it as a [`Service`].
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(transform = documented_as::<Service>)]
pub struct ServiceBody {
    #[serde(flatten)]
    service: Service,
    endpoint_mode: EndpointMode,
    source_ip: SourceIp,
    affinity: Affinity,
    stop_grace_period: Seconds,
    unavailable: Unavailable,
}

impl From<Service> for ServiceBody {
    fn from(service: Service) -> Self {
        let ServiceOptions { endpoint_mode, source_ip, affinity, stop_grace_period, unavailable, .. } =
            service.options;
        Self { service, endpoint_mode, source_ip, affinity, stop_grace_period, unavailable }
    }
}

impl ServiceBody {
    pub(crate) fn serialize_from<S: Serializer>(service: &Service, serializer: S) -> Result<S::Ok, S::Error> {
        Self::from(service.clone()).serialize(serializer)
    }
}
