//! Published ports that are open for one address family. As in Docker, `0.0.0.0:8080:80` is for IPv4 and `[::]:8080:80` for IPv6.
//!
//! A [`Publish`] has no family. So the endpoints of the container that has asked for one name the other in a label, and the port
//! has no backends in that family.

use overlay_api::model::{Endpoint, Invalid, Publish};
use overlay_api::text::items;

/// The label of an endpoint with the ports that are closed for a family, as in `8080/tcp/ipv6`.
pub const LABEL: &str = "overlay.closed-families";

/// The clients for which a port is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Families {
    /// All clients.
    Both,
    /// Those with IPv4.
    Ipv4,
    /// Those with IPv6.
    Ipv6,
}

impl Families {
    /// The families of a port that is bound to this address, as Docker reads it.
    pub fn of_address(address: &str) -> Self {
        match address.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) if ip.is_unspecified() && ip.is_ipv4() => Self::Ipv4,
            Ok(ip) if ip.is_unspecified() => Self::Ipv6,
            _ => Self::Both,
        }
    }

    /// What stands before a port in the label `overlay.publish`.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Both => "",
            Self::Ipv4 => "0.0.0.0:",
            Self::Ipv6 => "[::]:",
        }
    }
}

/// Reads a port of the label `overlay.publish`.
///
/// # Errors
/// The text is no port.
pub fn parse(text: &str) -> Result<(Publish, Families), Invalid> {
    let strip = |families: Families| Some((text.strip_prefix(families.prefix())?, families));
    let stripped = strip(Families::Ipv4).or_else(|| strip(Families::Ipv6));
    let (port, families) = stripped.unwrap_or((text, Families::Both));
    Ok((port.parse()?, families))
}

/// Returns the label for the endpoints of a container with these ports, unless all are open for both families.
pub fn label(ports: &[(Publish, Families)]) -> Option<(String, String)> {
    let has_one = |(port, families): &&(Publish, Families)| {
        *families != Families::Both && ports.iter().all(|other| other.0 != *port || other.1 == *families)
    };
    let closed = ports.iter().filter(has_one).map(|(port, open)| item(port, *open == Families::Ipv6));
    Some((LABEL.to_owned(), closed.collect::<Vec<_>>().join(","))).filter(|(_, value)| !value.is_empty())
}

/// Whether the container of an endpoint has asked that a port be closed for IPv4, or else for IPv6.
pub fn is_closed(endpoint: &Endpoint, port: &Publish, v4: bool) -> bool {
    endpoint.labels.get(LABEL).is_some_and(|closed| items(closed).any(|it| it == item(port, v4)))
}

fn item(port: &Publish, v4: bool) -> String {
    format!("{}/{}/{}", port.published(), port.protocol(), if v4 { "ipv4" } else { "ipv6" })
}
