//! The clients that may use the published ports of a service.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;

use schemars::JsonSchema;

use crate::model::{Invalid, Prefix, serde_as_text};
use crate::text::{items, join, shorten};

/// The clients that may use the published ports of a service. Users write `any`, or addresses and subnets such as
/// `10.0.0.0/8,2001:db8::1`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct AllowFrom(BTreeSet<IpNet>);

impl AllowFrom {
    /// The maximum number of subnets.
    const MAX: usize = 256;

    /// Returns whether all clients may use the ports.
    pub fn is_any(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the subnets of the clients, unless all clients may use the ports.
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().copied()
    }

    /// Returns whether this client may use the ports.
    pub fn admits(&self, client: std::net::IpAddr) -> bool {
        self.is_any() || self.subnets().any(|subnet| subnet.contains(&client))
    }

    /// Returns the clients that both lists allow, or `None` if there are none. That is this list itself if the `other` covers it.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        if self.is_any() || other.is_any() {
            return Some(if self.is_any() { other } else { self }.clone());
        }
        let (kept, cut): (Vec<_>, Vec<_>) =
            self.subnets().partition(|net| other.subnets().any(|it| it.contains(net)));
        let parts = other.subnets().filter(|part| cut.iter().any(|net| net.contains(part)));
        Some(Self(kept.into_iter().chain(parts).take(Self::MAX).collect())).filter(|both| !both.is_any())
    }
}

impl fmt::Display for AllowFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_any() { f.write_str("any") } else { f.write_str(&join(&self.0, ",")) }
    }
}

impl FromStr for AllowFrom {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if items(text).eq(["any"]) {
            return Ok(Self::default());
        }
        let subnets = items(text).map(subnet).collect::<Result<BTreeSet<IpNet>, _>>()?;
        if subnets.is_empty() {
            // A variable that is not set must not admit everybody.
            return Err(invalid(text));
        }
        if subnets.len() > Self::MAX {
            let count = subnets.len();
            return Err(Invalid::new(format!("{count} subnets are too many: use at most {}", Self::MAX)));
        }
        Ok(Self(subnets))
    }
}

fn subnet(text: &str) -> Result<IpNet, Invalid> {
    let prefix: Prefix = text.parse().map_err(|_| invalid(text))?;
    // Stored lists may have IPv4-mapped subnets, which all releases must read alike.
    Ok(if text.contains('/') { prefix.net() } else { prefix.canonical() })
}

fn invalid(text: &str) -> Invalid {
    let usual = "use any, or a list such as 10.0.0.0/8,2001:db8::1";
    Invalid::new(format!("{:?} is neither an address nor a subnet: {usual}", shorten(text, 60)))
}

serde_as_text!(AllowFrom);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_parsed_and_validated() {
        for (text, shown) in [
            ("any", "any"),
            ("10.1.2.3/8", "10.0.0.0/8"),
            ("2001:db8::1,192.0.2.1,192.0.2.1/32", "192.0.2.1/32,2001:db8::1/128"),
            ("0.0.0.0/0", "0.0.0.0/0"),
            ("10.0.0.0/8, 192.0.2.1\n192.0.2.2,", "10.0.0.0/8,192.0.2.1/32,192.0.2.2/32"),
            ("::ffff:192.0.2.1,::ffff:192.0.2.0/120", "192.0.2.1/32,::ffff:192.0.2.0/120"),
        ] {
            assert_eq!(text.parse::<AllowFrom>().unwrap().to_string(), shown);
        }
        for bad in ["", "any,10.0.0.0/8", "10.0.0.0/33", "example.com", " ", ", ,"] {
            assert!(bad.parse::<AllowFrom>().is_err(), "{bad}");
        }
        let many: Vec<String> = (0..=256).map(|n| format!("10.0.{}.{}", n / 256, n % 256)).collect();
        assert!(many.join(",").parse::<AllowFrom>().is_err());
        assert!(many[1..].join(",").parse::<AllowFrom>().is_ok());
    }
}
