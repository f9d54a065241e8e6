//! Claims. An endpoint claims addresses, a MAC address and an id. They are valid only if the managers granted them to
//! the endpoint's node.
//!
//! This module is the only place with this check. Nodes run it on every endpoint that a peer announces, before they
//! send packets there.
//!
//! The MAC address and the id of an endpoint are normally derived from its address, so the grant of the address covers
//! all three. A MAC address that a user chose needs its own grant: a block that contains only the link-local IPv6
//! address of an interface with this MAC address.

use std::fmt;
use std::net::IpAddr;

use overlay_api::model::{Endpoint, EndpointId, MacAddr, NetworkId, NodeId};

use super::{Intent, IntentError};
use crate::cluster::model::Network;

/// Something that an endpoint claims in its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// An IP address.
    Address(IpAddr),
    /// A MAC address.
    Mac(MacAddr),
    /// An endpoint id.
    Id(EndpointId),
}

impl Claim {
    /// Whether `endpoint` makes the same claim in `network`.
    pub fn is_made_by(&self, network: NetworkId, endpoint: &Endpoint) -> bool {
        endpoint.network == network
            && match self {
                Self::Address(address) => endpoint.addresses().any(|own| own == *address),
                Self::Mac(mac) => endpoint.mac == *mac,
                Self::Id(id) => endpoint.id == *id,
            }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "the address {address}"),
            Self::Mac(mac) => write!(f, "the MAC address {mac}"),
            Self::Id(id) => write!(f, "the id {}", id.short()),
        }
    }
}

impl Intent {
    /// The claims of `endpoint` that its node `node` was not granted.
    pub fn ungranted_claims(&self, node: NodeId, endpoint: &Endpoint) -> impl Iterator<Item = Claim> {
        let is_granted = move |address: IpAddr| {
            self.block_of(endpoint.network, address).is_some_and(|block| block.node == node)
        };
        let network = self.networks.get(&endpoint.network);
        let primary = network.and_then(|network| network.primary_address(endpoint.addresses()));
        let derived_mac = network.zip(primary).and_then(|(network, primary)| network.derived_mac(primary));
        let is_mac_valid = derived_mac == Some(endpoint.mac) || is_granted(endpoint.mac.link_local().into());
        let is_id_valid = primary.is_some_and(|primary| {
            EndpointId::new(*endpoint.id.as_bytes(), endpoint.network, primary) == endpoint.id
        });
        endpoint
            .addresses()
            .filter(move |address| !is_granted(*address))
            .map(Claim::Address)
            .chain((!is_mac_valid).then_some(Claim::Mac(endpoint.mac)))
            .chain((!is_id_valid).then_some(Claim::Id(endpoint.id)))
    }

    /// Whether no node was granted what an endpoint of `network` claims, and `node` could be.
    pub fn is_free(&self, claim: Claim, network: NetworkId, node: NodeId) -> bool {
        let Some(network) = self.networks.get(&network) else { return false };
        let (address, is_valid) = match claim {
            Claim::Address(address) => {
                let subnet = network.subnet_of(address);
                (address, subnet.is_some_and(|it| self.check_address(network, it, address, node).is_ok()))
            }
            Claim::Mac(mac) => (mac.link_local().into(), self.check_mac(network, mac, node).is_ok()),
            Claim::Id(_) => return false,
        };
        is_valid && self.block_of(network.id, address).is_none()
    }

    /// Checks that an endpoint of `node` can have a MAC address that a user chose: `node` was granted it, or can be.
    ///
    /// # Errors
    /// - [`IntentError::GatewayMac`] if it is the gateway's MAC address.
    /// - [`IntentError::DerivedMac`] if it is derived from an IP address.
    /// - [`IntentError::MacGranted`] if it was granted to another node.
    pub fn check_mac(&self, network: &Network, mac: MacAddr, node: NodeId) -> Result<(), IntentError> {
        let name = || network.name.clone();
        if mac == MacAddr::gateway(network.vni) {
            return Err(IntentError::GatewayMac { mac, network: name() });
        }
        if mac.is_derived_from_ip() {
            return Err(IntentError::DerivedMac { mac });
        }
        match self.block_of(network.id, mac.link_local().into()) {
            Some(block) if block.node != node => {
                Err(IntentError::MacGranted { mac, network: name(), hostname: self.hostname(block.node) })
            }
            _ => Ok(()),
        }
    }
}
