//! Ethernet addresses.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use schemars::JsonSchema;

use crate::model::{Invalid, Vni, serde_as_text};

/// A unicast Ethernet address (IEEE 802), in network byte order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
pub struct MacAddr([u8; 6]);

impl MacAddr {
    /// Makes an address from its six bytes. It must be neither a group address (lowest bit of the first byte set) nor
    /// the zero address.
    ///
    /// # Errors
    /// The message says which of the two `bytes` is.
    pub fn new(bytes: [u8; 6]) -> Result<Self, Invalid> {
        if bytes == [0; 6] {
            return Err(Invalid::new("00:00:00:00:00:00 is not a valid MAC address for an interface"));
        }
        if bytes[0] & 1 == 1 {
            return Err(Invalid::new(format!(
                "{} is a group MAC address, which an interface can't have",
                Self(bytes)
            )));
        }
        Ok(Self(bytes))
    }

    /// Makes a locally administered unicast address from 46 of the given bits.
    pub const fn locally_administered(bits: [u8; 6]) -> Self {
        Self([bits[0] & !0x01 | 0x02, bits[1], bits[2], bits[3], bits[4], bits[5]])
    }

    /// The MAC address of a network's gateway. It is locally administered, and its lower 24 bits are the VNI, so the
    /// destination address of a frame for the gateway identifies the network.
    pub const fn gateway(vni: Vni) -> Self {
        let [_, high, middle, low] = vni.get().to_be_bytes();
        Self([0x02, 0x6f, 0x76, high, middle, low])
    }

    /// The first two bytes of the addresses that [`MacAddr::from_ip`] makes. A gateway's MAC address starts with
    /// others.
    const FROM_IP_PREFIX: [u8; 2] = [0x06, 0x6f];

    /// Derives an endpoint's MAC address from its IP address. The result is locally administered, and its lower 32 bits
    /// are those of the IP address.
    pub const fn from_ip(address: IpAddr) -> Self {
        let [.., a, b, c, d] = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let [first, second] = Self::FROM_IP_PREFIX;
        Self([first, second, a, b, c, d])
    }

    /// Whether [`MacAddr::from_ip`] made this address.
    pub fn is_derived_from_ip(self) -> bool {
        self.0.starts_with(&Self::FROM_IP_PREFIX)
    }

    /// The link-local IPv6 address of an interface with this MAC address (RFC 4291, appendix A).
    pub const fn link_local(self) -> Ipv6Addr {
        let [a, b, c, d, e, f] = self.0;
        Ipv6Addr::from_octets([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 0x02, b, c, 0xff, 0xfe, d, e, f])
    }

    /// Returns the six bytes in network byte order.
    pub const fn bytes(self) -> [u8; 6] {
        self.0
    }
}

impl fmt::Display for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MacAddr {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let malformed = || Invalid::new(format!("{text:?} is not a MAC address like 02:00:00:00:00:01"));
        let byte = |part: &str| u8::from_str_radix(part, 16).ok().filter(|_| part.len() == 2);
        let bytes: Option<Vec<u8>> = text.split(':').map(byte).collect();
        Self::new(bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(malformed)?)
    }
}

serde_as_text!(MacAddr);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_and_malformed_addresses_are_refused() {
        assert_eq!("02:00:00:00:00:0a".parse::<MacAddr>().unwrap().bytes(), [2, 0, 0, 0, 0, 10]);
        for bad in [
            "01:00:5e:00:00:01",
            "ff:ff:ff:ff:ff:ff",
            "00:00:00:00:00:00",
            "02:00:00:00:00",
            "2:0:0:0:0:a",
            "02:00:00:00:00:0a:0b",
        ] {
            assert!(bad.parse::<MacAddr>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_gateways_mac_address_contains_the_vni() {
        let mac = MacAddr::gateway(Vni::new(0x01_02_03).unwrap());
        assert_eq!(mac.bytes()[3..], [1, 2, 3]);
        assert_eq!(MacAddr::new(mac.bytes()), Ok(mac));
        assert!(!mac.is_derived_from_ip());
    }

    #[test]
    fn a_derived_mac_address_contains_the_ip_address() {
        let mac = |address: &str| MacAddr::from_ip(address.parse().unwrap());
        assert_eq!(mac("10.1.2.3").to_string(), "06:6f:0a:01:02:03");
        assert_eq!(mac("fd00::1:2").to_string(), "06:6f:00:01:00:02");
        assert_eq!(MacAddr::new(mac("10.1.2.3").bytes()), Ok(mac("10.1.2.3")));
        assert!(mac("10.1.2.3").is_derived_from_ip());
    }

    #[test]
    fn the_link_local_address_is_derived_from_the_mac_address() {
        let mac: MacAddr = "34:56:78:9a:bc:de".parse().unwrap();
        assert_eq!(mac.link_local().to_string(), "fe80::3656:78ff:fe9a:bcde");
    }
}
