//! The entities of an overlay network and the types of their fields. Each type checks its value when it is built, so an
//! invalid value cannot exist. This module makes no decisions.

mod address;
mod ban;
mod bandwidth;
mod cluster_options;
mod constraint;
mod container;
mod docker;
mod endpoint;
mod floating;
mod id;
mod level;
mod multicast;
mod name;
mod network;
mod node;
mod policy;
mod role;
mod seconds;
mod service;
mod severity;
mod text_enum;
mod tunnel;

pub use address::host_address::{HostAddress, ManagerAddress, ManagerHost};
pub use address::ifname::{check_ifname, check_ifname_prefix};
pub use address::mac::MacAddr;
pub use address::prefix::Prefix;
pub use address::reserved_address::ReservedAddress;
pub use address::subnet::Subnet;
pub use address::vni::Vni;
pub use ban::{Ban, BanTarget};
pub use bandwidth::Bandwidth;
pub use cluster_options::{AddressPool, AllowedPorts, ClearText, ClusterOption, ClusterOptions, ImageLabels};
pub use constraint::{Constraint, NodeAttribute};
pub use container::{ContainerInfo, ContainerState, ExposedPort, LabelPrefixes};
pub use docker::{
    CONNECTION_LABEL, CONTAINER_LABEL, DefaultRoute, FIRST_LABEL, IDENTITY_LABEL, IFNAME_PREFIX_LABEL,
    INHERITED_LABEL, STATIC_LABEL,
};
pub use endpoint::{Endpoint, HELD_LABEL, HOST_LABEL, WILDCARDS_LABEL, by_family};
pub use floating::{Announcement, EGRESS_LABEL, FloatingAddress, MoveReason};
pub use id::{EndpointId, NetworkId, NodeId, ServiceId};
pub use level::{Level, UnsupportedLevel};
pub use multicast::{Multicast, SharedAddress};
pub use name::Name;
pub use network::{IFNAME_PREFIX_OPTION, Labels, Network, NetworkOptions};
pub use node::{Availability, UnderlayFamily};
pub use policy::{
    Direction, DnsPattern, Peer, Policy, PolicyMode, Ports, Rule, Selector, SelectorKey, TAG_LABEL, Term,
};
pub use role::Role;
pub use seconds::{Seconds, parse_duration};
pub use service::allow_from::AllowFrom;
pub use service::declaration::{PREFER_LABEL, ServiceDeclaration};
pub use service::health::{Health, HealthCheck, HealthState, PortFaults};
pub use service::options::{
    Affinity, EndpointMode, Firewall, Preference, ReturnPath, ServiceOption, ServiceOptions,
    ServiceOptionsChange, SourceIp, Unavailable,
};
pub use service::publish::{PortRange, Protocol, Publish, PublishMode};
pub use service::publish_text::split_protocol;
pub use service::values::{ChosenVips, Egress, OrNone, ResetAfter};
pub use service::weights::{WEIGHT_LABEL, Weights};
pub use service::{Service, ServiceMembership, VIP_LABEL, Vip, Weight};
pub use severity::Severity;
pub use tunnel::{Nat, Tunnel, TunnelKey, TunnelStage};

/// The error for a value that a type of the model does not accept. The message is written for the user who typed the
/// value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Invalid {
    what: String,
}

impl Invalid {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into() }
    }
}

/// Whether a field is left out when it is written. Nodes of a lower level refuse a field that they do not know.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Implements `Serialize` and `Deserialize` through `Display` and `FromStr`: every format holds the text that users
/// write. A type of the API also needs `#[schemars(with = "String")]`.
#[macro_export]
macro_rules! serde_as_text {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub use serde_as_text;
pub(crate) use text_enum::text_enum;
