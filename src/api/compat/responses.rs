//! Networks and services as responses show them.

use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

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

/// Changes the JSON of a service, or of a list of services, so that the `overlayctl` of 3b8f79e can parse it. Each later
/// `overlayctl` reads the same service from it as from the original.
pub fn adapt_services_for_overlayctl(json: &mut Value) {
    if let Value::Array(services) = json {
        return services.iter_mut().for_each(adapt_services_for_overlayctl);
    }
    // It refuses a published port with an unknown field, even if that is null.
    for port in objects(json, "publish") {
        port.retain(|_, value| !value.is_null());
    }
    // For it, this is the answer of a service without any backend, and `serve-anyway` rejects clients then.
    if json["unavailable"] == Unavailable::ServeAnyway.as_str() {
        json["unavailable"] = Unavailable::Reject.as_str().into();
    }
}

/// Replaces what the `overlayctl` of 3b8f79e cannot parse in services and flows with the nearest thing that it knows. This
/// loses information, so no other client may get the result.
pub fn approximate_for_3b8f79e(json: &mut Value) {
    if let Value::Array(services) = json {
        return services.iter_mut().for_each(approximate_for_3b8f79e);
    }
    for port in objects(json, "publish") {
        port.remove("address");
    }
    for (list, field) in [("backends", "state"), ("flows", "scope")] {
        for value in objects(json, list).filter_map(|object| object.get_mut(field)) {
            *value = Value::from(match value.as_str() {
                // These backends take no new flows, and keep those that they have.
                Some("starting" | "unhealthy") => "draining",
                Some("ingress" | "same-port") => "mesh",
                Some("reply") => "return",
                Some("vip-reply") => "vip-return",
                Some("snat-reply") => "snat-return",
                _ => continue,
            });
        }
    }
}

fn objects<'a>(json: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    json.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}
