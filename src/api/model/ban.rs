//! Bans, which keep clients from published ports.

use std::collections::BTreeSet;
use std::fmt;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Name;

/// Keeps clients from published ports, on all nodes and floating IPs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Ban {
    /// The clients.
    pub target: BanTarget,
    /// The services whose ports it closes. Without any, it closes all published ports.
    pub services: BTreeSet<Name>,
    /// Who has made it and on which node, as in `root@n1`.
    pub author: String,
    /// When it was made, in seconds since the Unix epoch.
    pub since: u64,
    /// When it ends by itself, in seconds since the Unix epoch.
    pub until: Option<u64>,
}

/// The clients of a ban.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BanTarget {
    /// An address or a subnet.
    Prefix(#[schemars(with = "String")] IpNet),
    /// The prefixes of a file.
    List {
        /// The list's name.
        name: Name,
        /// The number of its prefixes.
        prefixes: usize,
        /// The SHA-256 hash of its prefixes as the nodes store them, hexadecimal.
        digest: String,
    },
}

impl Ban {
    /// Makes one for all services, without an end.
    pub fn new(target: BanTarget, author: impl Into<String>, since: u64) -> Self {
        Self { target, services: BTreeSet::new(), author: author.into(), since, until: None }
    }

    /// Its prefix, unless it is a list.
    pub const fn prefix(&self) -> Option<IpNet> {
        if let BanTarget::Prefix(prefix) = self.target { Some(prefix) } else { None }
    }

    /// Its name and its digest, if it is a list.
    pub fn list(&self) -> Option<(&Name, &str)> {
        if let BanTarget::List { name, digest, .. } = &self.target { Some((name, digest)) } else { None }
    }

    /// The author without the node.
    pub fn user(&self) -> &str {
        self.author.rsplit_once('@').map_or(&self.author, |(user, _)| user)
    }

    /// Whether it has ended at this time since the Unix epoch.
    pub fn has_ended(&self, now: u64) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// The address, the subnet or the list's name, as `overlayctl ban rm` takes it.
impl fmt::Display for BanTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prefix(net) if net.prefix_len() == net.max_prefix_len() => net.addr().fmt(f),
            Self::Prefix(net) => net.fmt(f),
            Self::List { name, .. } => name.fmt(f),
        }
    }
}

impl fmt::Display for Ban {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.list().is_some() { "list" } else { "ban of" };
        write!(f, "the {kind} {} by {}", self.target, self.author)
    }
}
