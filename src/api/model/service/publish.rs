//! Published ports, on which clients outside of a service's networks reach the service.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{Invalid, serde_as_text, text_enum};

text_enum! {
    /// A transport protocol with ports.
    "protocol",
    pub enum Protocol {
        /// TCP.
        #[default]
        Tcp = "tcp",
        /// UDP.
        Udp = "udp",
    }
}

text_enum! {
    /// The nodes on which a published port is open.
    "publish mode",
    pub enum PublishMode {
        /// The port is open on every node. Any backend can get the connection.
        #[default]
        Ingress = "ingress",
        /// The port is open only on nodes that have a backend. Only the node's own backends get connections.
        Host = "host",
    }
}

impl Protocol {
    /// The protocol's number in IP.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => crate::model::Ports::TCP,
            Self::Udp => crate::model::Ports::UDP,
        }
    }

    /// The protocol's name in upper case, for messages.
    pub const fn upper(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }
}

/// A range of ports, without port 0. Users write `8080` or `8000-8010`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl PortRange {
    /// All ports.
    pub const ALL: Self = Self { first: 1, last: u16::MAX };
    /// The ports that need privileges.
    pub const PRIVILEGED: Self = Self { first: 1, last: 1023 };
    /// The ports that programs may open without privileges.
    pub const UNPRIVILEGED: Self = Self { first: 1024, last: u16::MAX };
    /// The ports from which Linux chooses those of clients, and the few above them.
    pub const EPHEMERAL: Self = Self { first: 32_768, last: u16::MAX };

    /// Makes a range from its first and its last port.
    ///
    /// # Errors
    /// Fails if `first` is 0 or larger than `last`.
    pub fn new(first: u16, last: u16) -> Result<Self, Invalid> {
        if first == 0 {
            return Err(Invalid::new("port 0 is not valid: use 1 to 65535"));
        }
        if first > last {
            return Err(Invalid::new(format!("the port range {first}-{last} ends before it starts")));
        }
        Ok(Self { first, last })
    }

    /// Returns the first port.
    pub const fn first(self) -> u16 {
        self.first
    }

    /// Returns the last port, which is part of the range.
    pub const fn last(self) -> u16 {
        self.last
    }

    /// Returns the ports in ascending order.
    pub fn ports(self) -> impl Iterator<Item = u16> {
        self.first..=self.last
    }

    /// Whether the range contains `port`.
    pub const fn contains(self, port: u16) -> bool {
        self.first <= port && port <= self.last
    }

    /// Returns the same ports in as few ranges as possible, in ascending order.
    pub fn merged(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_unstable();
        ranges.dedup_by(|next, range| {
            let touches = next.first - 1 <= range.last;
            if touches {
                range.last = range.last.max(next.last);
            }
            touches
        });
        ranges
    }

    /// A limit on ports as users write it: `all` without one, `none`, or a list such as `80,8000-8999`.
    pub fn describe(allowed: Option<&[Self]>) -> String {
        match allowed {
            None => "all".to_owned(),
            Some([]) => "none".to_owned(),
            Some(ranges) => ranges.iter().map(Self::to_string).collect::<Vec<_>>().join(","),
        }
    }

    /// Returns the lowest port that is in both ranges.
    pub fn first_shared(self, other: Self) -> Option<u16> {
        let first = self.first.max(other.first);
        (first <= self.last.min(other.last)).then_some(first)
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first, self.last) {
            (first, last) if first == last => write!(f, "{first}"),
            (first, last) => write!(f, "{first}-{last}"),
        }
    }
}

impl FromStr for PortRange {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let port = |part: &str| {
            let digits = part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse().ok().filter(|_| digits).ok_or_else(|| {
                Invalid::new(format!("{text:?} is neither a port like 8080 nor a range like 8000-8010"))
            })
        };
        Self::new(port(first)?, port(last)?)
    }
}

serde_as_text!(PortRange);

/// A published port or range, and the backends' target ports. A range is mapped one to one. It is open on all addresses of
/// the nodes, or on one address only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Unchecked", into = "Unchecked")]
pub struct Publish {
    published: PortRange,
    target: u16,
    protocol: Protocol,
    mode: PublishMode,
    address: Option<IpAddr>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename = "Publish")]
struct Unchecked {
    /// The port or the range of ports that clients connect to.
    published: PortRange,
    /// The backends' port for the first published port.
    target: u16,
    /// The protocol of the ports.
    #[serde(default)]
    protocol: Protocol,
    /// Which nodes open the ports.
    #[serde(default)]
    mode: PublishMode,
    /// The only address on which the ports are open. By default, they are open on all.
    #[serde(default)]
    address: Option<IpAddr>,
}

impl Publish {
    /// `target` is the backends' port for the first published port. The next published port leads to `target` + 1, and
    /// so on.
    ///
    /// # Errors
    /// Fails if `target` is 0, or if the target ports would go beyond 65535.
    pub fn new(
        published: PortRange,
        target: u16,
        protocol: Protocol,
        mode: PublishMode,
    ) -> Result<Self, Invalid> {
        if target == 0 {
            return Err(Invalid::new("the target port 0 is not valid: use 1 to 65535"));
        }
        if target.checked_add(published.last - published.first).is_none() {
            return Err(Invalid::new(format!(
                "the target ports of {published} would start at {target} and end above 65535"
            )));
        }
        Ok(Self { published, target, protocol, mode, address: None })
    }

    /// Opens the ports on this address only. Nodes without the address do not open them.
    ///
    /// # Errors
    /// Fails if no client can connect to such an address.
    pub fn on_address(self, address: IpAddr) -> Result<Self, Invalid> {
        let address = address.to_canonical();
        if address.is_unspecified() {
            return Err(Invalid::new(format!(
                "{address} stands for all addresses: leave it out, and the ports are published on all of them"
            )));
        }
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        if is_link_local || address.is_multicast() {
            return Err(Invalid::new(format!("ports cannot be published on {address}")));
        }
        Ok(Self { address: Some(address), ..self })
    }

    /// Opens the ports on other nodes than before.
    #[must_use]
    pub const fn in_mode(self, mode: PublishMode) -> Self {
        Self { mode, ..self }
    }

    /// Returns the ports that clients connect to.
    pub const fn published(&self) -> PortRange {
        self.published
    }

    /// Returns the backends' ports. There are as many as published ports.
    pub const fn targets(&self) -> PortRange {
        PortRange { first: self.target, last: self.target + (self.published.last - self.published.first) }
    }

    /// Returns the backends' port for the published port `published`.
    pub const fn target_of(&self, published: u16) -> Option<u16> {
        if self.published.contains(published) {
            Some(self.target + (published - self.published.first))
        } else {
            None
        }
    }

    /// Returns the protocol.
    pub const fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Returns the nodes on which the port is open.
    pub const fn mode(&self) -> PublishMode {
        self.mode
    }

    /// Returns the address on which the ports are open; `None` for all addresses.
    pub const fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns the first port that is in both lists.
    pub fn first_shared(some: &[Self], others: &[Self]) -> Option<u16> {
        some.iter().find_map(|port| others.iter().find_map(|other| port.shared_port(other)))
    }

    /// Returns the lowest port that both publish with the same protocol on the same address.
    pub fn shared_port(&self, other: &Self) -> Option<u16> {
        let is_same_address = match (self.address, other.address) {
            (Some(one), Some(other)) => one == other,
            _ => true,
        };
        let may_share = self.protocol == other.protocol && is_same_address;
        if may_share { self.published.first_shared(other.published) } else { None }
    }
}

impl TryFrom<Unchecked> for Publish {
    type Error = Invalid;

    fn try_from(from: Unchecked) -> Result<Self, Invalid> {
        let publish = Self::new(from.published, from.target, from.protocol, from.mode)?;
        from.address.map_or(Ok(publish), |address| publish.on_address(address))
    }
}

impl From<Publish> for Unchecked {
    fn from(Publish { published, target, protocol, mode, address }: Publish) -> Self {
        Self { published, target, protocol, mode, address }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(published: &str, target: u16) -> Result<Publish, Invalid> {
        Publish::new(published.parse()?, target, Protocol::Tcp, PublishMode::Ingress)
    }

    #[test]
    fn port_ranges_are_parsed_and_validated() {
        for (text, first, last) in
            [("1", 1, 1), ("65535", 65535, 65535), ("1-65535", 1, 65535), ("7-7", 7, 7)]
        {
            let range: PortRange = text.parse().unwrap();
            assert_eq!((range.first(), range.last()), (first, last));
        }
        assert_eq!("7-7".parse::<PortRange>().unwrap().to_string(), "7");
        for bad in ["", "0", "0-9", "9-8", "65536", "+80", "80-", "-80", "8 0", "1-2-3", "http"] {
            assert!(bad.parse::<PortRange>().is_err(), "{bad}");
        }
    }

    #[test]
    fn target_ports_are_mapped_one_to_one_up_to_the_last_port() {
        let range = publish("8000-8010", 80).unwrap();
        assert_eq!(range.targets().to_string(), "80-90");
        assert_eq!(
            [7999, 8000, 8010, 8011].map(|port| range.target_of(port)),
            [None, Some(80), Some(90), None]
        );
        assert_eq!(publish("1-2", 65534).unwrap().target_of(2), Some(65535));
        assert_eq!(publish("1-65535", 1).unwrap().target_of(65535), Some(65535));
        for (published, target) in [("1-2", 65535), ("1-65535", 2), ("80", 0)] {
            assert!(publish(published, target).is_err(), "{published} {target}");
        }
    }

    #[test]
    fn only_ports_of_the_same_protocol_conflict() {
        let one = publish("8000-8010", 80).unwrap();
        let other = publish("8005-9000", 1).unwrap();
        assert_eq!(one.shared_port(&other), Some(8005));
        assert_eq!(one.shared_port(&publish("8011", 80).unwrap()), None);
        let udp = Publish::new(one.published(), 80, Protocol::Udp, PublishMode::Host).unwrap();
        assert_eq!(one.shared_port(&udp), None);
    }

    #[test]
    fn a_port_on_one_address_conflicts_with_the_same_address_and_with_all_addresses() {
        let all = publish("8080", 80).unwrap();
        let on = |address: &str| all.on_address(address.parse().unwrap());
        let one = on("192.0.2.1").unwrap();
        assert_eq!(one.shared_port(&all), Some(8080));
        assert_eq!(all.shared_port(&one), Some(8080));
        assert_eq!(one.shared_port(&on("::ffff:192.0.2.1").unwrap()), Some(8080));
        assert_eq!(one.shared_port(&on("192.0.2.2").unwrap()), None);
        for bad in ["0.0.0.0", "::", "224.0.0.1", "255.255.255.255", "169.254.0.1", "fe80::1"] {
            assert!(on(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn json_values_are_validated() {
        let text = r#"{"published":"8080","target":80,"protocol":"udp","mode":"host","address":null}"#;
        let parsed: Publish = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), text);
        let text =
            r#"{"published":"80","target":80,"protocol":"tcp","mode":"ingress","address":"192.0.2.1"}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Publish>(text).unwrap()).unwrap(), text);
        assert!(serde_json::from_str::<Publish>(&text.replace("192.0.2.1", "0.0.0.0")).is_err());
        assert!(serde_json::from_str::<Publish>(r#"{"published":"1-2","target":65535}"#).is_err());
        assert!(
            serde_json::from_str::<Publish>(r#"{"published":"1","target":1,"protocol":"sctp"}"#).is_err()
        );
    }
}
