//! Policies: who may open connections to whom.

mod peer;
mod ports;
mod selector;
mod slips;
mod spelling;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::peer::{DnsPattern, Peer};
pub use self::ports::Ports;
pub use self::selector::{Selector, SelectorKey, TAG_LABEL, Term};
use super::{Invalid, Labels, Name, text_enum};

/// A policy selects containers. In each direction that it names, they get only the connections that some policy of theirs lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Policy {
    /// Its name.
    pub name: Name,
    /// The containers that it is for.
    #[serde(rename = "for")]
    pub selector: Selector,
    /// Who may connect to them. Without a list, the policy does not restrict that.
    #[serde(rename = "in", default, skip_serializing_if = "Option::is_none")]
    pub incoming: Option<Vec<Rule>>,
    /// To whom they may connect. Without a list, the policy does not restrict that.
    #[serde(rename = "out", default, skip_serializing_if = "Option::is_none")]
    pub outgoing: Option<Vec<Rule>>,
    /// What becomes of other connections.
    #[serde(default)]
    pub mode: PolicyMode,
    /// The user's labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

text_enum! {
    /// What a policy does with the connections that it does not list.
    "mode of a policy",
    pub enum PolicyMode {
        /// It drops them.
        #[default]
        Enforce = "enforce",
        /// It reports them.
        Audit = "audit",
        /// It has no rules, and only has its containers' connections recorded.
        Learn = "learn",
    }
}

text_enum! {
    /// Who opens a connection, as a container sees it.
    "direction",
    pub enum Direction {
        /// The container.
        #[default]
        Out = "out",
        /// The other end.
        In = "in",
    }
}

/// Connections that a policy allows. On the command line, users write `PEER`, or `PEER port 80,53/udp`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Rule {
    /// The other end.
    pub peer: Peer,
    /// The server's ports. Without a list, all ports and protocols are allowed. An empty one only lets a DNS name be looked up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<BTreeSet<Ports>>,
}

impl Policy {
    /// A policy that names no direction.
    pub const fn new(name: Name, selector: Selector, mode: PolicyMode) -> Self {
        Self { name, selector, incoming: None, outgoing: None, mode, labels: Labels::new() }
    }

    /// The rules of a direction, if the policy names it.
    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::In => self.incoming.as_deref(),
            Direction::Out => self.outgoing.as_deref(),
        }
    }

    /// Borrows the rules of a direction for a change.
    pub const fn rules_mut(&mut self, direction: Direction) -> &mut Option<Vec<Rule>> {
        match direction {
            Direction::In => &mut self.incoming,
            Direction::Out => &mut self.outgoing,
        }
    }

    /// The rules of both directions.
    pub fn all_rules(&self) -> impl Iterator<Item = (Direction, &Rule)> {
        let of = |direction| self.rules(direction).into_iter().flatten().map(move |rule| (direction, rule));
        of(Direction::In).chain(of(Direction::Out))
    }

    /// Checks that the mode and the rules fit together.
    ///
    /// # Errors
    /// They do not.
    pub fn check(&self) -> Result<(), Invalid> {
        let has_direction = self.incoming.is_some() || self.outgoing.is_some();
        match self.mode {
            PolicyMode::Learn if has_direction => {
                Err(Invalid::new("a policy that learns has no rules: use the mode audit to try rules"))
            }
            PolicyMode::Enforce | PolicyMode::Audit if !has_direction => Err(Invalid::new(
                "the policy restricts nothing: give it rules for `in` or `out`, or `none` for one of them",
            )),
            _ => self.all_rules().try_for_each(|(direction, rule)| rule.check(direction)),
        }
    }
}

impl Direction {
    /// The key of the other end in a manifest's rule.
    pub const fn peer_key(self) -> &'static str {
        match self {
            Self::In => "from",
            Self::Out => "to",
        }
    }
}

impl Rule {
    /// How many ports and ranges a rule has at most.
    pub const MAX_PORTS: usize = 64;
    /// The word for an empty list.
    pub const NONE: &str = "none";

    /// A rule for these ports, or for all.
    pub const fn new(peer: Peer, ports: Option<BTreeSet<Ports>>) -> Self {
        Self { peer, ports }
    }

    /// Whether it is for this port of this protocol.
    pub fn has_port(&self, protocol: u8, port: u16) -> bool {
        self.ports.as_ref().is_none_or(|all| all.iter().any(|ports| ports.contain(protocol, port)))
    }

    /// Checks that the rule makes sense in this direction.
    ///
    /// # Errors
    /// It does not.
    pub fn check(&self, direction: Direction) -> Result<(), Invalid> {
        let is_name = matches!(self.peer, Peer::Dns(_));
        let count = self.ports.as_ref().map(BTreeSet::len);
        let wrong = match (direction, count) {
            (Direction::In, _) if is_name => {
                "clients have no DNS names: use a subnet, or `outside`".to_owned()
            }
            (_, Some(0)) if !is_name => {
                "it has no port: list some, or leave the ports out to allow all".to_owned()
            }
            (_, Some(count)) if count > Self::MAX_PORTS => {
                format!("it has {count} ports: use at most {}, or ranges such as 8000-8100", Self::MAX_PORTS)
            }
            _ => return Ok(()),
        };
        Err(Invalid::new(format!("the rule for {}: {wrong}", self.peer)))
    }

    /// The rule as an item of a manifest's list.
    pub fn in_manifest(&self, direction: Direction) -> String {
        let key = direction.peer_key();
        let peer = self.peer.to_string();
        let is_plain = peer.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"=._-/".contains(&byte));
        let peer =
            if is_plain { peer } else { format!("\"{}\"", peer.replace('\\', "\\\\").replace('"', "\\\"")) };
        match self.ports_text(", ") {
            None => format!("{{{key}: {peer}}}"),
            Some(none) if none == Self::NONE => format!("{{{key}: {peer}, ports: {none}}}"),
            Some(ports) => format!("{{{key}: {peer}, ports: [{ports}]}}"),
        }
    }

    fn ports_text(&self, separator: &str) -> Option<String> {
        let texts = Vec::from_iter(self.ports.as_ref()?.iter().map(Ports::to_string));
        Some(if texts.is_empty() { Self::NONE.to_owned() } else { texts.join(separator) })
    }

    /// Reads a list of ports with commas between them, or `none`.
    ///
    /// # Errors
    /// An item is invalid.
    pub fn parse_ports(text: &str) -> Result<BTreeSet<Ports>, Invalid> {
        if text.trim() == Self::NONE {
            Ok(BTreeSet::new())
        } else {
            text.split(',').map(str::parse).collect()
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.peer)?;
        self.ports_text(",").map_or(Ok(()), |ports| write!(f, " port {ports}"))
    }
}

impl FromStr for Rule {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.split_once(" port ").or_else(|| text.split_once(" ports ")) {
            Some((peer, ports)) => Ok(Self::new(peer.parse()?, Some(Self::parse_ports(ports)?))),
            None => Ok(Self::new(text.parse()?, None)),
        }
    }
}

#[cfg(test)]
mod tests;
