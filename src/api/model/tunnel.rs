//! A node's end of the tunnel: the WireGuard device that carries VXLAN in an encrypted cluster.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Invalid, UnderlayFamily, serde_as_text};
use crate::hex;
use crate::schema::SocketAddrText;

/// A public key of WireGuard, hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct TunnelKey(pub [u8; 32]);

impl fmt::Display for TunnelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl FromStr for TunnelKey {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        hex::decode(text).map(Self).ok_or_else(|| Invalid::new("a key has 64 hexadecimal digits"))
    }
}

serde_as_text!(TunnelKey);

/// What the other nodes need to reach a node through the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tunnel {
    /// The node's public key.
    pub key: TunnelKey,
    /// The port of its WireGuard device, UDP.
    pub port: u16,
    /// Where it is, if it is behind NAT. Its own address then exists only inside of the tunnel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat: Option<Nat>,
}

/// The addresses at which a node behind NAT may be found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Nat {
    /// Its address in the network behind its router.
    pub private: Option<IpAddr>,
    /// The address and port from which the leader gets its packets.
    #[schemars(with = "Option<SocketAddrText>")]
    pub public: Option<SocketAddr>,
}

impl Nat {
    /// The addresses that the managers grant to nodes behind NAT.
    pub const fn subnet(family: UnderlayFamily) -> IpNet {
        match family {
            UnderlayFamily::V4 => IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(241, 0, 0, 0), 16)),
            UnderlayFamily::V6 => {
                IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfd6f, 0x7665, 0x726c, 0x6179, 0, 1, 0, 0), 112))
            }
        }
    }

    /// Whether `address` is one of [`Nat::subnet`].
    pub fn is_granted(address: IpAddr) -> bool {
        Self::subnet(UnderlayFamily::of(address)).contains(&address)
    }
}

/// How far a node uses the tunnel. Nodes at neighbouring stages understand each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TunnelStage {
    /// There is no tunnel.
    #[default]
    Off,
    /// The node accepts packets from the tunnel, and its endpoints have the tunnel's MTU. It sends in clear.
    Receiving,
    /// It sends through the tunnel, and still accepts packets in clear.
    Sending,
    /// It refuses packets in clear.
    Exclusive,
}

impl TunnelStage {
    /// The next stage towards encryption, or away from it.
    pub const fn next(self, encrypts: bool) -> Option<Self> {
        match (self, encrypts) {
            (Self::Off, false) | (Self::Exclusive, true) => None,
            (Self::Receiving, false) => Some(Self::Off),
            (Self::Off, true) | (Self::Sending, false) => Some(Self::Receiving),
            (Self::Receiving, true) | (Self::Exclusive, false) => Some(Self::Sending),
            (Self::Sending, true) => Some(Self::Exclusive),
        }
    }
}
