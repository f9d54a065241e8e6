//! The addresses that users give when a node enters a cluster.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use schemars::JsonSchema;

use crate::model::{Invalid, check_ifname, serde_as_text};

/// An address of this host. As for Docker, users write an IP address or the name of an interface, perhaps with the port of the
/// manager API: `10.0.0.1`, `eth0`, `eth0:2377`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub struct HostAddress {
    host: Host,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Ip(IpAddr),
    Interface(String),
}

impl HostAddress {
    /// The IP address, if there is nothing to look up or to check.
    pub const fn as_ip(&self) -> Option<IpAddr> {
        match (&self.host, self.port) {
            (Host::Ip(address), None) => Some(*address),
            _ => None,
        }
    }

    /// Finds the IP address. `addresses_of` returns those of an interface, if it exists. Of these, one of the family of `peer`
    /// is chosen, or else IPv4 before IPv6.
    ///
    /// # Errors
    /// The port is not `api_port`, or the interface does not have exactly one such address.
    pub fn resolve(
        &self,
        api_port: u16,
        peer: Option<IpAddr>,
        addresses_of: impl FnOnce(&str) -> Option<Vec<IpAddr>>,
    ) -> Result<IpAddr, Invalid> {
        if self.port.is_some_and(|port| port != api_port) {
            return Err(Invalid::new(format!(
                "{self} has another port than the setting api_port, which is {api_port}"
            )));
        }
        let name = match &self.host {
            Host::Ip(address) => return Ok(*address),
            Host::Interface(name) => name,
        };
        let mut addresses = addresses_of(name).ok_or_else(|| {
            Invalid::new(format!("{name} is neither an IP address nor an interface of this node"))
        })?;
        addresses
            .retain(|address| !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()));
        let ipv4 = peer.map_or_else(|| addresses.iter().any(IpAddr::is_ipv4), |peer| peer.is_ipv4());
        addresses.retain(|address| address.is_ipv4() == ipv4);
        match (&*addresses, peer) {
            ([address], _) => Ok(*address),
            ([], None) => Err(Invalid::new(format!("the interface {name} has no address"))),
            ([], Some(peer)) => {
                Err(Invalid::new(format!("the interface {name} has no address of the family of {peer}")))
            }
            ([one, other, ..], _) => Err(Invalid::new(format!(
                "the interface {name} has several addresses, such as {one} and {other}"
            ))),
        }
    }
}

impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (Host::Ip(address), None) => address.fmt(f),
            (Host::Ip(address), Some(port)) => SocketAddr::new(*address, port).fmt(f),
            (Host::Interface(name), None) => f.write_str(name),
            (Host::Interface(name), Some(port)) => write!(f, "{name}:{port}"),
        }
    }
}

impl FromStr for HostAddress {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if let Some((address, port)) = ip_and_port(text) {
            return Ok(Self { host: Host::Ip(address), port });
        }
        let with_port = text.split_once(':').and_then(|(name, port)| Some((name, Some(port.parse().ok()?))));
        let (name, port) = with_port.unwrap_or((text, None));
        // A name without letters is a mistyped address.
        if check_ifname(name).is_err() || !name.contains(char::is_alphabetic) {
            return Err(Invalid::new(
                "expected an IP address such as 10.0.0.1, or an interface such as eth0",
            ));
        }
        Ok(Self { host: Host::Interface(name.to_owned()), port })
    }
}

serde_as_text!(HostAddress);

/// The address of a manager's API. Users may leave the port out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub struct ManagerAddress(pub SocketAddr);

impl ManagerAddress {
    /// The port of the manager API, unless a setting names another one.
    pub const DEFAULT_PORT: u16 = 2377;
}

impl fmt::Display for ManagerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ManagerAddress {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        // Files that become variables often end in a line break.
        let (text, default) = (text.trim(), Self::DEFAULT_PORT);
        // Its last group may be meant as a port.
        if text.parse::<Ipv6Addr>().is_ok() {
            return Err(Invalid::new(format!("an IPv6 address must be in brackets: [{text}]:{default}")));
        }
        let without_port = || Some(SocketAddr::new(ip_and_port(text)?.0, default));
        text.parse().ok().or_else(without_port).map(Self).ok_or_else(|| {
            Invalid::new(format!("expected an address such as 10.0.0.1:{default} or [fd00::1]:{default}"))
        })
    }
}

serde_as_text!(ManagerAddress);

/// A manager as users name it: by its address, or by a name in the DNS. They may leave the port out.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub enum ManagerHost {
    /// An address.
    Address(SocketAddr),
    /// A name and a port.
    Name(String, u16),
}

impl fmt::Display for ManagerHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl FromStr for ManagerHost {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let is_label = |label: &str| {
            let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_".contains(it);
            (1..=63).contains(&label.len()) && !label.starts_with('-') && label.chars().all(is_allowed)
        };
        let as_name = || {
            let (name, port) = match text.trim().split_once(':') {
                Some((name, port)) => (name, port.parse().ok()?),
                None => (text.trim(), ManagerAddress::DEFAULT_PORT),
            };
            let labels = || name.strip_suffix('.').unwrap_or(name).split('.');
            // With only digits in its last part, it is a mistyped address.
            let is_name = labels().all(is_label) && labels().next_back()?.contains(char::is_alphabetic);
            is_name.then(|| Self::Name(name.to_owned(), port))
        };
        text.parse()
            .map(|ManagerAddress(address)| Self::Address(address))
            .or_else(|error| as_name().ok_or(error))
    }
}

serde_as_text!(ManagerHost);

fn ip_and_port(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let with_port = || text.parse().ok().map(|address: SocketAddr| (address.ip(), Some(address.port())));
    bare.parse().ok().map(|address| (address, None)).or_else(with_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(text: &str, peer: Option<&str>) -> Result<String, Invalid> {
        let addresses_of = |name: &str| {
            let addresses: &[&str] = match name {
                "eth0" => &["fe80::1", "fd00::1", "10.0.0.1"],
                "eth0.7" => &["fe80::1", "fd00::7"],
                "two" => &["10.0.0.1", "10.0.1.1"],
                _ => return None,
            };
            Some(addresses.iter().map(|address| address.parse().unwrap()).collect())
        };
        let address: HostAddress = text.parse()?;
        assert_eq!(address.to_string().parse().as_ref(), Ok(&address));
        Ok(address.resolve(2377, peer.map(|peer| peer.parse().unwrap()), addresses_of)?.to_string())
    }

    #[test]
    fn an_interface_stands_for_its_one_address_of_the_managers_family() {
        for (text, peer, address) in [
            ("eth0", None, "10.0.0.1"),
            ("eth0:2377", Some("fd00::9"), "fd00::1"),
            ("eth0.7", None, "fd00::7"),
            ("192.0.2.1:2377", None, "192.0.2.1"),
            ("[fd00::2]:2377", None, "fd00::2"),
        ] {
            assert_eq!(resolved(text, peer).unwrap(), address);
        }
        for (text, cause) in [
            ("two", "several"),
            ("eth9", "neither"),
            ("eth0.7", "family"),
            ("eth0:99", "api_port"),
            ("10.0.0", "expected"),
            ("10.0.0.1/24", "expected"),
        ] {
            assert!(resolved(text, Some("10.0.0.9")).unwrap_err().to_string().contains(cause), "{text}");
        }
    }

    #[test]
    fn a_manager_may_have_a_name() {
        let parsed = |text: &str| text.parse::<ManagerHost>().map(|host| host.to_string()).ok();
        assert_eq!(parsed("n1.example.com.\n").unwrap(), "n1.example.com.:2377");
        assert_eq!(parsed("n1:99").unwrap(), "n1:99");
        for text in ["", "10.0.0", "10.0.0.256", "fd00::1", "n1:http", "-n1", "a..b", "a b", "https://n1"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn the_port_of_a_manager_is_optional() {
        for (text, address) in [
            ("10.0.0.1", "10.0.0.1:2377"),
            ("10.0.0.1:99", "10.0.0.1:99"),
            ("[fd00::1]", "[fd00::1]:2377"),
            ("[fd00::1]:99", "[fd00::1]:99"),
        ] {
            assert_eq!(text.parse(), Ok(ManagerAddress(address.parse().unwrap())), "{text}");
        }
    }
}
