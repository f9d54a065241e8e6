//! Services. A service has a name, a virtual address in each of its networks, published ports, and backends.

pub(crate) mod allow_from;
pub(crate) mod declaration;
pub(crate) mod health;
pub(crate) mod options;
pub(crate) mod publish;
pub(crate) mod publish_text;
pub(crate) mod values;
pub(crate) mod weights;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::EndpointMode;
use super::{
    EndpointId, Health, HealthState, Invalid, Labels, Name, NetworkId, Publish, ServiceId, ServiceOptions,
};

/// The label of a service that lists the virtual addresses which a user has chosen, separated by commas.
pub const VIP_LABEL: &str = "overlay.vip";

/// A service. It does not list its backends: each endpoint names the service that it is a backend of
/// ([`ServiceMembership`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    /// The service's id.
    pub id: ServiceId,
    /// The service's name, unique in the cluster.
    pub name: Name,
    /// The networks that the service is in, at least one.
    pub networks: Vec<NetworkId>,
    /// The published ports. A port of one protocol belongs to at most one service.
    pub publish: Vec<Publish>,
    /// How it serves its clients.
    pub options: ServiceOptions,
    /// The virtual addresses: one for each network and address family, or none for [`EndpointMode::Dnsrr`].
    pub vips: Vec<Vip>,
    /// The drained backends, which take no new flows. The value is the time when each was drained, in seconds since the
    /// Unix epoch.
    pub drained: BTreeMap<EndpointId, u64>,
    /// The user's labels.
    pub labels: Labels,
}

/// A virtual address of a service in one network. No endpoint has this address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Vip {
    /// The network.
    pub network: NetworkId,
    /// The address.
    pub address: IpAddr,
}

/// Makes an endpoint a backend of a service. It holds the service's name and not its id, so a service that is removed
/// and created again gets its backends back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceMembership {
    /// The service's name.
    pub service: Name,
    /// The endpoint's share of the service's new flows.
    pub weight: Weight,
    /// The result of the checks, or `None` if there was none.
    #[serde(default)]
    pub health: Option<Health>,
    /// A container in several networks of the service is one backend. Its *primary* endpoint stands for it, and gets the
    /// clients of published ports. The other endpoints name that one here, and serve only their virtual addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<EndpointId>,
}

impl ServiceMembership {
    /// The membership of an endpoint that was not checked, and that is a backend by itself.
    pub const fn new(service: Name, weight: Weight) -> Self {
        Self { service, weight, health: None, primary: None }
    }

    /// Whether the endpoint is able to serve clients, as far as known.
    pub fn is_healthy(&self) -> bool {
        self.health.as_ref().is_none_or(|health| health.state == HealthState::Healthy)
    }
}

/// A backend's share of new flows, relative to the weights of the other backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "u16", into = "u16")]
pub struct Weight(u16);

impl Weight {
    /// The largest weight.
    pub const MAX: u16 = 1000;

    /// Makes a weight from 1 to [`Weight::MAX`].
    ///
    /// # Errors
    /// Fails if `value` is outside of that range.
    pub fn new(value: u16) -> Result<Self, Invalid> {
        match value {
            1..=Self::MAX => Ok(Self(value)),
            _ => Err(Invalid::new(format!("{value} is not a valid weight: use 1 to {}", Self::MAX))),
        }
    }

    /// Returns the number.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self(1)
    }
}

impl fmt::Display for Weight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for Weight {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let value = text.parse();
        Self::new(
            value.map_err(|_| {
                Invalid::new(format!("{text:?} is not a valid weight: use 1 to {}", Self::MAX))
            })?,
        )
    }
}

impl TryFrom<u16> for Weight {
    type Error = Invalid;

    fn try_from(value: u16) -> Result<Self, Invalid> {
        Self::new(value)
    }
}

impl From<Weight> for u16 {
    fn from(weight: Weight) -> Self {
        weight.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_from_1_to_1000() {
        assert_eq!([1, 1000].map(|value| Weight::new(value).unwrap().get()), [1, 1000]);
        assert!(Weight::new(0).is_err() && Weight::new(1001).is_err());
        assert!(serde_json::from_str::<Weight>("0").is_err());
        assert!("-1".parse::<Weight>().is_err());
    }
}
