//! The other end of a rule.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use schemars::JsonSchema;

use super::Selector;
use crate::model::{Invalid, Prefix, serde_as_text};

/// The other end of a connection: `any`, `host`, `outside`, a selector, `dns:NAME`, or a subnet such as
/// `10.0.0.0/8 except 10.1.0.0/16,10.2.0.0/16`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
#[non_exhaustive]
pub enum Peer {
    /// Everybody.
    Any,
    /// The containers that a selector chooses, if they use their own addresses in a network of the cluster.
    Containers(Selector),
    /// The container's own host.
    Host,
    /// All that is neither an endpoint nor the host. As a client, the host counts too, because it may stand in for others.
    Outside,
    /// The addresses in a subnet, but not those in the subnets after it. Endpoints count too.
    Subnet(IpNet, BTreeSet<IpNet>),
    /// The addresses that the container has got for these names.
    Dns(DnsPattern),
}

/// A DNS name, or `*.` and a name for all names below it, or `*` for all. It is in lower case, and has no dot at its end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnsPattern(String);

impl Peer {
    /// How many subnets may be excepted from one.
    pub const MAX_EXCEPTIONS: usize = 64;

    /// One address.
    pub fn address(address: IpAddr) -> Self {
        Self::Subnet(address.into(), BTreeSet::new())
    }
}

impl DnsPattern {
    /// The length of the longest name (RFC 1035, section 2.3.4).
    const MAX_LENGTH: usize = 253;

    /// Returns it as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// All patterns that match a name in lower case: the name itself, and then the wildcards from the widest on.
    pub fn all_for(name: &str) -> impl Iterator<Item = Self> {
        let parents = name.rmatch_indices('.').map(|(dot, _)| format!("*{}", &name[dot..]));
        [name.to_owned(), "*".to_owned()].into_iter().chain(parents).map(Self)
    }

    /// Whether it matches a name in lower case.
    pub fn matches(&self, name: &str) -> bool {
        self.0.strip_prefix('*').map_or(self.0 == name, |parent| name.ends_with(parent))
    }
}

impl FromStr for DnsPattern {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let pattern = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..64).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_name =
            pattern == "*" || pattern.strip_prefix("*.").unwrap_or(&pattern).split('.').all(is_label);
        if pattern.parse::<IpAddr>().is_ok() {
            return Err(Invalid::new(format!("{text} is an address: write it without `dns:`")));
        } else if !is_name || pattern.len() > Self::MAX_LENGTH {
            return Err(Invalid::new(format!(
                "{text:?} is not a DNS name: write it as in dns:example.com or dns:*.example.com, in ASCII and without a port"
            )));
        }
        Ok(Self(pattern))
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |net: &IpNet| {
            if net.prefix_len() == net.max_prefix_len() { net.addr().to_string() } else { net.to_string() }
        };
        match self {
            Self::Any => f.write_str("any"),
            Self::Containers(selector) => write!(f, "{selector}"),
            Self::Host => f.write_str("host"),
            Self::Outside => f.write_str("outside"),
            Self::Subnet(net, except) if except.is_empty() => f.write_str(&text(net)),
            Self::Subnet(net, except) => {
                write!(f, "{} except {}", text(net), Vec::from_iter(except.iter().map(text)).join(","))
            }
            Self::Dns(pattern) => write!(f, "dns:{}", pattern.0),
        }
    }
}

impl FromStr for Peer {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        if let Some(pattern) = text.strip_prefix("dns:") {
            return pattern.trim().parse().map(Self::Dns);
        }
        match text {
            "any" => Ok(Self::Any),
            "host" => Ok(Self::Host),
            "outside" => Ok(Self::Outside),
            _ if text == "all" || text.contains('=') => text.parse().map(Self::Containers),
            _ => subnet_with_exceptions(text),
        }
    }
}

fn subnet_with_exceptions(text: &str) -> Result<Peer, Invalid> {
    let (whole, except) =
        text.split_once(" except ").map_or((text, None), |(whole, except)| (whole, Some(except)));
    let whole = subnet(whole)?;
    let except = except
        .into_iter()
        .flat_map(|list| list.split(','))
        .map(subnet)
        .collect::<Result<BTreeSet<_>, _>>()?;
    if let Some(stranger) = except.iter().find(|net| !whole.contains(*net)) {
        return Err(Invalid::new(format!("the exception {stranger} is not in {whole}: remove it")));
    } else if except.len() > Peer::MAX_EXCEPTIONS {
        let most = Peer::MAX_EXCEPTIONS;
        return Err(Invalid::new(format!(
            "{whole} has more than {most} exceptions: split it into several rules"
        )));
    }
    Ok(Peer::Subnet(whole, except))
}

fn subnet(text: &str) -> Result<IpNet, Invalid> {
    let text = text.trim();
    match text.parse().map(Prefix::net) {
        Ok(net) if net.addr() == net.addr().to_canonical() => Ok(net),
        Ok(net) => {
            Err(Invalid::new(format!("{text} stands for IPv4: write it as in {}", net.addr().to_canonical())))
        }
        Err(_)
            if text.contains('.')
                && text.parse::<DnsPattern>().is_ok()
                && !text.ends_with(|last: char| last.is_ascii_digit()) =>
        {
            Err(Invalid::new(format!("{text:?} is no subnet: for a DNS name, write dns:{text}")))
        }
        Err(_) => Err(Invalid::new(format!(
            "{text:?} is not the other end of a rule: use a selector such as service=web, a subnet, dns:NAME, host, outside or any"
        ))),
    }
}

serde_as_text!(Peer);
