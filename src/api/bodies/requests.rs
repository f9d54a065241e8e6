//! The bodies of requests as the agent reads them.
//!
//! These types repeat the fields of today's requests. With `#[serde(flatten)]`, the agent would not notice unknown fields.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::model::{
    Affinity, Constraint, EndpointMode, Labels, Name, NetworkOptions, Publish, Seconds, ServiceOptions,
    ServiceOptionsChange, SourceIp, Unavailable, text_enum,
};
use crate::schema::{IpNetText, documented_as};
use crate::{
    ApiError, ErrorCode, FlowProtocol, FlowQuery, NetworkCreate, ServiceCreate, ServiceUpdate, Unpublish,
};

/// Moves the named fields of a body into its `options`, or returns the error for a contradiction.
macro_rules! move_to_options {
    ($body:ident: $($field:ident),+) => {
        $($body.options.$field = either(stringify!($field), $body.$field, $body.options.$field)?;)+
    };
}

fn either<T: PartialEq + Display>(
    name: &str,
    field: Option<T>,
    option: Option<T>,
) -> Result<Option<T>, ApiError> {
    match (field, option) {
        (Some(field), Some(option)) if field != option => {
            let cause = format!("the request sets `{name}` to {field}, but `options.{name}` to {option}");
            Err(ApiError::new(ErrorCode::Invalid, cause)
                .hint(format!("both mean the same: send only `options.{name}`")))
        }
        (field, option) => Ok(option.or(field)),
    }
}

/// A [`NetworkCreate`] in either form.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(transform = documented_as::<NetworkCreate>)]
pub struct NetworkCreateBody {
    name: Name,
    #[serde(default)]
    #[schemars(with = "Vec<IpNetText>")]
    subnets: Vec<IpNet>,
    #[serde(default)]
    gateways: Vec<IpAddr>,
    #[serde(default)]
    options: GivenNetworkOptions,
    #[serde(default)]
    labels: Labels,
    mtu: Option<u16>,
    internal: Option<bool>,
    allow_overlap: Option<bool>,
}

/// Unlike [`NetworkOptions`], it tells an option that is left out from one that is set to its default.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[schemars(transform = documented_as::<NetworkOptions>)]
struct GivenNetworkOptions {
    mtu: Option<u16>,
    internal: Option<bool>,
    metadata: Option<bool>,
    allow_overlap: Option<bool>,
    constraints: Option<BTreeSet<Constraint>>,
}

impl TryFrom<NetworkCreateBody> for NetworkCreate {
    type Error = ApiError;

    fn try_from(mut body: NetworkCreateBody) -> Result<Self, ApiError> {
        move_to_options!(body: mtu, internal, allow_overlap);
        let NetworkCreateBody { name, subnets, gateways, options, labels, .. } = body;
        let options = NetworkOptions {
            mtu: options.mtu,
            internal: options.internal.unwrap_or_default(),
            metadata: options.metadata.unwrap_or_default(),
            allow_overlap: options.allow_overlap.unwrap_or_default(),
            constraints: options.constraints.unwrap_or_default(),
        };
        Ok(Self { name, subnets, gateways, options, labels })
    }
}

/// A [`ServiceCreate`] in either form.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(transform = documented_as::<ServiceCreate>)]
pub struct ServiceCreateBody {
    name: Name,
    networks: Vec<String>,
    #[serde(default)]
    publish: Vec<Publish>,
    #[serde(default)]
    options: ServiceOptionsChange,
    #[serde(default)]
    labels: Labels,
    endpoint_mode: Option<EndpointMode>,
    source_ip: Option<SourceIp>,
    affinity: Option<Affinity>,
    stop_grace_period: Option<Seconds>,
    unavailable: Option<Unavailable>,
}

impl TryFrom<ServiceCreateBody> for ServiceCreate {
    type Error = ApiError;

    fn try_from(mut body: ServiceCreateBody) -> Result<Self, ApiError> {
        move_to_options!(body: endpoint_mode, source_ip, affinity, stop_grace_period, unavailable);
        let ServiceCreateBody { name, networks, publish, options, labels, .. } = body;
        Ok(Self { name, networks, publish, options: ServiceOptions::default().with(options), labels })
    }
}

/// A [`ServiceUpdate`] in either form.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(transform = documented_as::<ServiceUpdate>)]
pub struct ServiceUpdateBody {
    networks_add: Vec<String>,
    networks_rm: Vec<String>,
    publish_add: Vec<Publish>,
    publish_rm: Vec<Unpublish>,
    options: ServiceOptionsChange,
    constraints_add: Vec<Constraint>,
    constraints_rm: Vec<Constraint>,
    labels_add: Labels,
    labels_rm: Vec<String>,
    endpoint_mode: Option<EndpointMode>,
    source_ip: Option<SourceIp>,
    affinity: Option<Affinity>,
    stop_grace_period: Option<Seconds>,
    unavailable: Option<Unavailable>,
}

impl TryFrom<ServiceUpdateBody> for ServiceUpdate {
    type Error = ApiError;

    fn try_from(mut body: ServiceUpdateBody) -> Result<Self, ApiError> {
        move_to_options!(body: endpoint_mode, source_ip, affinity, stop_grace_period, unavailable);
        Ok(Self {
            networks_add: body.networks_add,
            networks_rm: body.networks_rm,
            publish_add: body.publish_add,
            publish_rm: body.publish_rm,
            options: body.options,
            constraints_add: body.constraints_add,
            constraints_rm: body.constraints_rm,
            labels_add: body.labels_add,
            labels_rm: body.labels_rm,
        })
    }
}

/// A [`FlowQuery`] that may also ask for ICMP.
#[derive(Debug, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "each field is documented at FlowQuery")]
#[schemars(transform = documented_as::<FlowQuery>)]
pub struct FlowQueryBody {
    pub service: Option<String>,
    pub backend: Option<String>,
    pub protocol: Option<ProtocolFilter>,
    pub limit: Option<usize>,
}

text_enum! {
    /// A protocol whose flows a user may ask for.
    "protocol",
    pub enum ProtocolFilter {
        /// TCP.
        #[default]
        Tcp = "tcp",
        /// UDP.
        Udp = "udp",
        /// ICMP. No flow matches: pings to the outside are in the host's connection tracking.
        Icmp = "icmp",
    }
}

impl ProtocolFilter {
    /// The protocol of the flows that match, or `None` if the flow table has no such flows.
    pub const fn in_flow_table(self) -> Option<FlowProtocol> {
        match self {
            Self::Tcp => Some(FlowProtocol::Tcp),
            Self::Udp => Some(FlowProtocol::Udp),
            Self::Icmp => None,
        }
    }
}
