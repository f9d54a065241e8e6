//! Addresses that do not stand for one other host. A node that had one would make the others send to themselves, to
//! everybody, or to a cloud's metadata service.

use std::fmt;
use std::net::IpAddr;

/// Why an address is not fit for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReservedAddress {
    /// In 0.0.0.0/8 or ::/8, which includes IPv4 addresses in IPv6's notation.
    Unspecified,
    /// Each host's own.
    Loopback,
    /// Valid on one link.
    LinkLocal,
    /// Of a group of hosts, or of all.
    Multicast,
    /// In the ranges at which each host reaches its own endpoints.
    HostAccess,
}

impl ReservedAddress {
    /// `None` for an ordinary address.
    pub const fn of(addr: IpAddr) -> Option<Self> {
        Some(match addr {
            _ if addr.is_loopback() => Self::Loopback,
            _ if addr.is_multicast() => Self::Multicast,
            IpAddr::V4(addr) => match addr.octets() {
                [0, ..] => Self::Unspecified,
                [169, 254, ..] => Self::LinkLocal,
                [240, ..] => Self::HostAccess,
                [255, 255, 255, 255] => Self::Multicast,
                _ => return None,
            },
            IpAddr::V6(addr) => match addr.segments() {
                [0..=0xff, ..] => Self::Unspecified,
                [0xfe80..=0xfebf, ..] => Self::LinkLocal,
                [0xfd6f, 0x7665, 0x726c, 0x6179, 0, 0, ..] => Self::HostAccess,
                _ => return None,
            },
        })
    }
}

impl fmt::Display for ReservedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "reserved",
            Self::Loopback => "a loopback address",
            Self::LinkLocal => "a link-local address, and no manager has one",
            Self::Multicast => "a multicast or broadcast address",
            Self::HostAccess => "in the range that Overlay uses on each host",
        })
    }
}
