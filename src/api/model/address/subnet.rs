//! A network's subnet with its gateway.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::Invalid;
use crate::schema::IpNetText;

/// Ranges that no network can use: "this network", loopback, link-local, multicast and broadcast addresses, and the low
/// IPv6 addresses, which include the IPv4-mapped ones (RFC 6890, RFC 4291). IPv6's multicast range is at the end of the
/// address space. So the last address of a network plus one always fits into 128 bits.
const SPECIAL: [IpNet; 8] = [
    v4([0, 0, 0, 0], 8),
    v4([127, 0, 0, 0], 8),
    v4([169, 254, 0, 0], 16),
    v4([224, 0, 0, 0], 4),
    v4([255, 255, 255, 255], 32),
    v6(0, 8),
    v6(0xfe80, 10),
    v6(0xff00, 8),
];

const fn v4([a, b, c, d]: [u8; 4], prefix: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix))
}

const fn v6(first: u16, prefix: u8) -> IpNet {
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0), prefix))
}

/// An IPv4 or IPv6 subnet of a network, with its gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Subnet {
    /// The subnet. Its host bits are zero.
    #[schemars(with = "IpNetText")]
    pub net: IpNet,
    /// The gateway's address, which is inside of `net`.
    pub gateway: IpAddr,
}

impl Subnet {
    /// Makes a subnet. Without a `gateway`, the first host address is the gateway's.
    ///
    /// # Errors
    /// Fails if the subnet has host bits set, has no room for a gateway and an endpoint, or is not a unicast range.
    /// Also fails if the gateway is outside of the subnet or is not a host address.
    pub fn new(net: IpNet, gateway: Option<IpAddr>) -> Result<Self, Invalid> {
        if net != net.trunc() {
            return Err(Invalid::new(format!("{net} has host bits set; the subnet is {}", net.trunc())));
        }
        if net.max_prefix_len() - net.prefix_len() < 2 {
            return Err(Invalid::new(format!(
                "{net} is too small: a gateway and an endpoint need at least a /{}",
                net.max_prefix_len() - 2
            )));
        }
        let first = net.network();
        if let Some(special) = SPECIAL.iter().find(|special| special.contains(&net) || net.contains(*special))
        {
            return Err(Invalid::new(format!("{net} overlaps {special}, which no network can use")));
        }
        let gateway = gateway.or_else(|| net.hosts().find(|host| *host != first)).unwrap_or(first);
        let subnet = Self { net, gateway };
        if !subnet.is_host(gateway) {
            return Err(Invalid::new(format!("the gateway {gateway} is not a host address of {net}")));
        }
        Ok(subnet)
    }

    /// Whether an interface can have `address`. It must be in the subnet, and be neither the first address nor IPv4's
    /// broadcast address.
    pub fn is_host(&self, address: IpAddr) -> bool {
        self.net.contains(&address)
            && address != self.net.network()
            && (address.is_ipv6() || address != self.net.broadcast())
    }

    /// Whether an endpoint can have `address`: a host address other than the gateway's.
    pub fn is_endpoint(&self, address: IpAddr) -> bool {
        self.is_host(address) && address != self.gateway
    }

    /// Whether the two subnets overlap.
    pub fn overlaps(&self, other: &IpNet) -> bool {
        self.net.contains(other) || other.contains(&self.net)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_gateway_is_the_first_host_address() {
        let gateway = |net: &str| Subnet::new(net.parse().unwrap(), None).unwrap().gateway.to_string();
        assert_eq!(gateway("10.1.0.0/24"), "10.1.0.1");
        assert_eq!(gateway("fd00:1::/64"), "fd00:1::1");
        assert_eq!(gateway("10.1.0.0/30"), "10.1.0.1");
    }

    #[test]
    fn unusable_subnets_and_gateways_are_refused() {
        for (net, gateway) in [
            ("10.1.0.5/24", None),
            ("10.1.0.0/31", None),
            ("224.0.0.0/24", None),
            ("64.0.0.0/2", None),
            ("169.254.7.0/24", None),
            ("::ffff:0:0/96", None),
            ("fe80::/64", None),
            ("8000::/1", None),
            ("10.1.0.0/24", Some("10.2.0.1")),
            ("10.1.0.0/24", Some("10.1.0.0")),
            ("10.1.0.0/24", Some("10.1.0.255")),
            ("10.1.0.0/24", Some("fd00::1")),
        ] {
            let gateway = gateway.map(|text| text.parse().unwrap());
            assert!(Subnet::new(net.parse().unwrap(), gateway).is_err(), "{net} {gateway:?}");
        }
    }
}
