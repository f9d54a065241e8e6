//! The few things that a storm has, with their names and addresses. With so few of them, steps often meet.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

/// Declares an enum whose variants have the names that commands use.
macro_rules! names {
    ($(#[$doc:meta])* $kind:ident { $($variant:ident = $name:literal),+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(crate) enum $kind { $(#[serde(rename = $name)] $variant),+ }

        impl $kind {
            #[allow(dead_code, reason = "some of these are only drawn with weights")]
            pub(crate) const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self { $(Self::$variant => $name),+ })
            }
        }
    };
}

names! {
    /// A machine of the lab.
    Host { N1 = "n1", N2 = "n2", N3 = "n3", N4 = "n4", N5 = "n5" }
}
names! {
    /// A network. `Vault` is internal.
    NetworkName { Red = "red", Blue = "blue", Vault = "vault" }
}
names! {
    /// A service.
    ServiceName { Web = "web", Api = "api" }
}
names! {
    /// A policy.
    PolicyName { First = "first", Second = "second" }
}
names! {
    /// A floating IP, which is named after the way in which it is announced.
    Floating { Arp = "arp", Hook = "hook", Bgp = "bgp" }
}
names! {
    /// A value of the nodes' label `zone`.
    Zone { Dmz = "dmz", Lan = "lan" }
}
names! {
    /// A value of the containers' tag `tier`.
    Tier { Front = "front", Back = "back" }
}
names! {
    /// The availability of a node.
    Availability { Active = "active", Pause = "pause", Drain = "drain" }
}
names! {
    /// A constraint of a network, a service or a floating IP.
    Constraint {
        NotDmz = "node.labels.zone!=dmz", InLan = "node.labels.zone==lan", Worker = "node.role==worker"
    }
}
names! {
    /// The way of a published port's replies.
    ReturnPath { Auto = "auto", Direct = "direct", Ingress = "ingress" }
}
names! {
    /// A machine outside of the cluster. Lists of addresses name only the partner, which also runs a server.
    Visitor { Partner = "partner", Stranger = "stranger" }
}
names! {
    /// An address family.
    Family { V4 = "IPv4", V6 = "IPv6" }
}
names! {
    /// A transport protocol.
    Protocol { Tcp = "tcp", Udp = "udp" }
}

/// The port of all servers, for both protocols.
pub(crate) const PORT: u16 = 80;

/// The level of this release. The last release has the one below.
pub(crate) const LEVEL: u8 = 8;

/// The host that has Docker's bridge, and the addresses of the only container on that bridge.
pub(crate) const BRIDGE_HOST: Host = Host::N5;
pub(crate) const BRIDGED: Addresses = Addresses::new([172, 17, 0], [0xfd17, 0, 0], 2);

/// The number of a container. No number is used twice in a storm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ContainerId(pub(crate) u32);

impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// An address of each family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Addresses(pub(crate) [IpAddr; 2]);

impl Addresses {
    /// The host with this number in an IPv4 prefix of 24 bits and an IPv6 prefix of 48 bits.
    const fn new([a, b, c]: [u8; 3], [d, e, f]: [u16; 3], number: u8) -> Self {
        Self([
            IpAddr::V4(Ipv4Addr::new(a, b, c, number)),
            IpAddr::V6(Ipv6Addr::new(d, e, f, 0, 0, 0, 0, number as u16)),
        ])
    }

    pub(crate) const fn get(self, family: Family) -> IpAddr {
        self.0[family as usize]
    }

    pub(crate) fn texts(self) -> [String; 2] {
        self.0.map(|address| address.to_string())
    }
}

impl Host {
    /// Whether the host's firewall, if it has one, drops the stranger.
    pub(crate) const fn drops_stranger(self) -> bool {
        self as usize % 2 == 1
    }

    pub(crate) fn addresses(self) -> Addresses {
        Addresses::new([198, 51, 100], [0x2001, 0xdb8, 0], self as u8 + 1)
    }
}

impl NetworkName {
    pub(crate) fn is_internal(self) -> bool {
        self == Self::Vault
    }

    pub(crate) fn has(self, family: Family) -> bool {
        family == Family::V4 || self != Self::Blue
    }

    /// Those of the texts, one of each family, that the network has a family for.
    pub(crate) fn select(self, texts: [String; 2]) -> Vec<String> {
        texts
            .into_iter()
            .zip(Family::ALL)
            .filter(|(_, family)| self.has(*family))
            .map(|(text, _)| text)
            .collect()
    }

    /// The addresses with this host number.
    pub(crate) fn addresses(self, number: u8) -> Addresses {
        Addresses::new([10, 71 + self as u8, 0], [0xfd71 + self as u16, 0, 0], number)
    }

    pub(crate) fn subnets(self) -> [String; 2] {
        let [v4, v6] = self.addresses(0).0;
        [format!("{v4}/24"), format!("{v6}/64")]
    }

    pub(crate) fn gateway(self) -> Addresses {
        self.addresses(1)
    }
}

impl ServiceName {
    pub(crate) const fn published_port(self) -> u16 {
        8001 + self as u16
    }

    pub(crate) fn vip(self, network: NetworkName) -> Addresses {
        network.addresses(10 + self as u8)
    }
}

impl Floating {
    pub(crate) fn addresses(self) -> Addresses {
        match self {
            Self::Arp => Addresses::new([198, 51, 100], [0x2001, 0xdb8, 0], 50),
            Self::Hook | Self::Bgp => Addresses::new([203, 0, 113], [0x2001, 0xdb8, 7], 50 + self as u8),
        }
    }
}

impl Visitor {
    pub(crate) fn addresses(self) -> Addresses {
        Addresses::new([192, 0, 2], [0x2001, 0xdb8, 1], 2 + self as u8)
    }
}
