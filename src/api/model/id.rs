//! Identifiers of 128 bits. They are written as 32 hexadecimal digits, and lists show the first 12. All bits are
//! random, except in the ids of endpoints and of workers' services, where 64 are.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use schemars::JsonSchema;

use super::{Invalid, serde_as_text};
use crate::hex;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
        #[schemars(with = "String")]
        pub struct $name([u8; 16]);

        impl $name {
            /// Makes an id from 128 bits, which the caller draws at random.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            /// Returns the 128 bits.
            pub const fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }

            /// Returns the first 12 digits, as lists show them.
            pub fn short(&self) -> String {
                let mut text = self.to_string();
                text.truncate(12);
                text
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.short())
            }
        }

        impl FromStr for $name {
            type Err = Invalid;

            fn from_str(text: &str) -> Result<Self, Invalid> {
                hex::decode(text).map(Self).ok_or_else(|| Invalid::new(format!("{text:?} is not an id of 32 hexadecimal digits")))
            }
        }

        serde_as_text!($name);
    };
}

id!(
    /// The id of a node. A node that leaves the cluster and joins again gets a new one.
    NodeId
);
id!(
    /// The id of a network.
    NetworkId
);
id!(
    /// The id of an endpoint, which is the interface of one network namespace in one network.
    EndpointId
);
id!(
    /// The id of a service. A service that is removed and created again with the same name gets a new one.
    ServiceId
);

impl NodeId {
    /// Whether both ids have the same [`short`](Self::short) form.
    pub fn has_short_form_of(self, other: Self) -> bool {
        self.0[..6] == other.0[..6]
    }
}

impl ServiceId {
    /// The id that the service gets if a worker creates it. Its last 64 bits are the first ones of the worker's id.
    #[must_use]
    pub fn created_by(mut self, worker: NodeId) -> Self {
        self.0[8..].copy_from_slice(&worker.0[..8]);
        self
    }
}

impl EndpointId {
    /// Makes the id of an endpoint whose primary address is `address`. The first 64 bits are random, and the other 64
    /// are derived from the network and the address. So a node can't claim the id without a grant for the address.
    pub fn new(random: [u8; 16], network: NetworkId, address: IpAddr) -> Self {
        let [.., a, b, c, d, e, f, g, h] = match address {
            IpAddr::V4(address) => u128::from(address.to_bits()).to_be_bytes(),
            IpAddr::V6(address) => address.octets(),
        };
        let mut id = random;
        for ((byte, network), address) in id[8..].iter_mut().zip(network.0).zip([a, b, c, d, e, f, g, h]) {
            *byte = network ^ address;
        }
        Self(id)
    }

    /// The id with zeros in place of the 64 derived bits.
    #[must_use]
    pub fn random_half(mut self) -> Self {
        self.0[8..].fill(0);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_back() {
        let id = NodeId::from_bytes([0xab; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.short(), "abababababab");
        assert!("abab".parse::<NodeId>().is_err());
        assert!("é".repeat(16).parse::<NodeId>().is_err());
    }

    #[test]
    fn an_endpoints_id_is_derived_from_its_network_and_address() {
        let network = NetworkId::from_bytes([0xf0; 16]);
        let id = |address: &str| EndpointId::new([7; 16], network, address.parse().unwrap()).to_string();
        assert_eq!(id("10.1.2.3"), "0707070707070707f0f0f0f0faf1f2f3");
        assert_eq!(id("fd00::1:2"), "0707070707070707f0f0f0f0f0f1f0f2");
    }
}
