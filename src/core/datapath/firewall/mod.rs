//! What the host's firewall does to the packets between endpoints and the outside, and to those that come out of the tunnel.
//!
//! Most firewalls end with "drop everything else", and no rule in another table can override that. Such a *catch-all* was not
//! written with endpoints in mind, so the agent accepts their packets directly before it. Every other rule keeps its effect. If
//! one of those drops nearly all packets, it is reported.
//!
//! | module | does |
//! |---|---|
//! | [`iptables`] | reads the output of `iptables -S` |
//! | [`nftables`] | reads the output of `nft --json` |
//! | `packet` | decides whether a rule matches a kind of packets |
//! | `walk` | follows these packets through the chains |
//! | `clients` | finds what happens to the clients of published ports |
//! | `dnat` | finds the ports that the host translates |
//! | `placement` | finds the place for the agent's rules |
//! | `tunnel` | does the same for the rule that accepts VXLAN from the tunnel |

mod clients;
mod dnat;
pub mod iptables;
pub mod nftables;
mod packet;
mod placement;
#[cfg(test)]
mod tests;
mod tunnel;
mod walk;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use overlay_api::model::Protocol;

pub use clients::{Closure, Destinations, ShutPort};
pub use dnat::{Dnat, node_ports};
pub use packet::{Arrival, Family, Route, TunnelInput};
pub use tunnel::TunnelChange;
pub use walk::Blocker;

/// The comment of the agent's rule for the tunnel.
const TUNNEL_COMMENT: &str = "overlayd-tunnel";

/// One table of iptables or nftables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    chains: BTreeMap<String, Chain>,
    /// The agent's rules for endpoints. The chains are without them.
    own: Vec<OwnRule>,
}

/// The place before a rule, or the end of a chain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The chain's name.
    pub chain: String,
    /// The number of rules before it, without those of the agent.
    pub index: usize,
}

/// The rules that the agent adds at each place: a pair that lets endpoints out, and perhaps one that lets other machines in.
#[derive(Debug, Clone, Copy)]
pub struct OwnRules<'a> {
    /// The device behind which the host sees endpoints.
    pub device: &'a str,
    /// Whether other machines reach exposed networks through the host. The agent's own table decides which.
    pub lets_in: bool,
}

impl OwnRules<'_> {
    const fn count(self) -> usize {
        if self.lets_in { 4 } else { 2 }
    }
}

/// A rule that the agent has added.
#[derive(Debug, Clone, PartialEq, Eq)]
struct OwnRule {
    place: Place,
    id: RuleId,
}

/// How a rule is found again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleId {
    /// The line that `iptables -S` prints.
    Line(String),
    /// Its handle in nftables.
    Handle(u64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Chain {
    /// Where the kernel calls the chain, if it matters here.
    hook: Option<Hook>,
    policy_drops: bool,
    /// Whether the kernel calls it to translate the destinations of packets that arrive.
    is_dnat_hook: bool,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hook {
    Prerouting,
    Input,
    Forward,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    id: RuleId,
    matches: Vec<Match>,
    action: Action,
    /// Whether it has the [`TUNNEL_COMMENT`].
    is_for_tunnel: bool,
    /// Whether it translates the destination.
    is_dnat: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Match {
    test: Test,
    negated: bool,
}

/// What a rule asks of a packet. One value of a list is enough.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Test {
    /// Names of devices. A `*` at the end stands for any text.
    Input(Vec<String>),
    Output(Vec<String>),
    Source(Vec<RangeInclusive<IpAddr>>),
    Destination(Vec<RangeInclusive<IpAddr>>),
    /// States of connections, in lower case.
    State(Vec<String>),
    Family(Family),
    /// Whether the packet is unicast.
    Unicast(bool),
    /// TCP and UDP, as far as they are among the protocols. `None` if that is not known.
    Protocol(Option<Vec<Protocol>>),
    /// Destination ports, of this protocol or of any.
    Port(Option<Protocol>, Vec<RangeInclusive<u16>>),
    /// Whether the route back to the source leads to the device on which the packet has arrived.
    ReversePath,
    /// The destination is an address of the host.
    LocalDestination,
    /// A rate that the packets stay below.
    Limit,
    /// Whether a part of the packet is in a named set, whose elements are not read.
    NamedSet,
    /// Anything else, such as source ports and marks.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    /// The rule only counts.
    Count,
    Log,
    Accept,
    Drop,
    Reject,
    Return,
    Jump(String),
    Goto(String),
    /// Anything else, such as a change of the packet or a queue.
    Other,
}

impl Table {
    /// Whether the table has a chain of this name.
    pub fn has_chain(&self, name: &str) -> bool {
        self.chains.contains_key(name)
    }

    /// Whether a rule leads what arrives from exactly this device to a chain whose name ends with `suffix`.
    pub fn leads_to(&self, device: &str, suffix: &str) -> bool {
        self.rules().any(|rule| {
            rule.action.target().is_some_and(|name| name.ends_with(suffix)) && rule.names_input(device)
        })
    }

    /// Whether it has any of the agent's rules for endpoints.
    pub const fn has_own_rules(&self) -> bool {
        !self.own.is_empty()
    }

    /// Whether these rules are at each of these places, and nowhere else.
    pub fn has_own_rules_at(&self, rules: OwnRules<'_>, places: &[Place]) -> bool {
        let mut own: Vec<&Place> = self.own.iter().map(|rule| &rule.place).collect();
        own.sort_unstable();
        own.into_iter().eq(places.iter().flat_map(|place| std::iter::repeat_n(place, rules.count())))
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.chains.values().flat_map(|chain| &chain.rules)
    }

    fn rule_at(&self, place: &Place) -> Option<&Rule> {
        self.chains.get(&place.chain)?.rules.get(place.index)
    }
}

impl Rule {
    /// Whether the rule is for what arrives from exactly this device.
    fn names_input(&self, device: &str) -> bool {
        self.matches.contains(&Match { test: Test::Input(vec![device.to_owned()]), negated: false })
    }
}

impl Action {
    /// The chain that the packet continues in.
    fn target(&self) -> Option<&str> {
        match self {
            Self::Jump(chain) | Self::Goto(chain) => Some(chain),
            _ => None,
        }
    }
}

/// Reads the name or the number of TCP or UDP.
fn protocol(text: &str) -> Option<Protocol> {
    match text {
        "tcp" | "6" => Some(Protocol::Tcp),
        "udp" | "17" => Some(Protocol::Udp),
        _ => None,
    }
}

/// Reads an address, or a subnet with its length.
fn address_range(text: &str) -> Option<RangeInclusive<IpAddr>> {
    let net = text.parse::<ipnet::IpNet>().or_else(|_| text.parse::<IpAddr>().map(Into::into)).ok()?;
    Some(net.network()..=net.broadcast())
}
