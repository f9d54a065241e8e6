//! The ports and protocols of a rule.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;

use crate::model::{Invalid, PortRange, serde_as_text};

/// Ports of one protocol, or all of it: `80`, `53/udp`, `8000-8100/sctp`, `udp`, `icmp`, or `ip/47` for any other protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
pub struct Ports {
    protocol: u8,
    range: Option<PortRange>,
}

const ICMPV6: u8 = 58;
const NAMES: [(u8, &str); 4] =
    [(Ports::TCP, "tcp"), (Ports::UDP, "udp"), (Ports::SCTP, "sctp"), (Ports::ICMP, "icmp")];

impl Ports {
    /// The number of ICMP. It stands for ICMPv6, too.
    pub const ICMP: u8 = 1;
    /// The number of TCP.
    pub const TCP: u8 = 6;
    /// The number of UDP.
    pub const UDP: u8 = 17;
    /// The number of SCTP.
    pub const SCTP: u8 = 132;

    /// These ports of the IP protocol with this number. Of a protocol without ports, it is all.
    pub fn new(protocol: u8, range: Option<PortRange>) -> Self {
        let protocol = if protocol == ICMPV6 { Self::ICMP } else { protocol };
        Self { protocol, range: range.filter(|_| has_ports(protocol)) }
    }

    /// One port, as a packet has it.
    pub fn one(protocol: u8, port: u16) -> Self {
        Self::new(protocol, PortRange::new(port, port).ok())
    }

    /// The number of the IP protocol.
    pub const fn protocol(self) -> u8 {
        self.protocol
    }

    /// The ports, unless it is the whole protocol.
    pub const fn range(self) -> Option<PortRange> {
        self.range
    }

    /// Whether this port of this protocol is among them.
    pub fn contain(self, protocol: u8, port: u16) -> bool {
        self.protocol == Self::new(protocol, None).protocol
            && self.range.is_none_or(|range| range.contains(port))
    }
}

const fn has_ports(protocol: u8) -> bool {
    matches!(protocol, Ports::TCP | Ports::UDP | Ports::SCTP)
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.range, NAMES.iter().find(|(number, _)| *number == self.protocol)) {
            (Some(range), Some((Self::TCP, _))) => write!(f, "{range}"),
            (Some(range), Some((_, name))) => write!(f, "{range}/{name}"),
            (None, Some((_, name))) => f.write_str(name),
            (_, None) => write!(f, "ip/{}", self.protocol),
        }
    }
}

impl FromStr for Ports {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let lower = text.trim().to_ascii_lowercase();
        let named = |name: &str| NAMES.iter().find(|(_, known)| *known == name).map(|(number, _)| *number);
        let invalid = || {
            Invalid::new(format!(
                "{text:?} is not a port: write it as in 80, 53/udp, 8000-8100, udp, icmp or ip/47"
            ))
        };
        if let Some(protocol) = named(&lower) {
            return Ok(Self::new(protocol, None));
        }
        match lower.split_once('/').unwrap_or((&lower, "tcp")) {
            ("ip", number) => Ok(Self::new(number.parse().map_err(|_| invalid())?, None)),
            (range, name) if range.starts_with(|first: char| first.is_ascii_digit()) => {
                let protocol = named(name).filter(|protocol| has_ports(*protocol)).ok_or_else(invalid)?;
                Ok(Self::new(protocol, Some(range.parse()?)))
            }
            _ => Err(invalid()),
        }
    }
}

serde_as_text!(Ports);
