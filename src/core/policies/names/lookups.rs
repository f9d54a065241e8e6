//! Which lookups a node records, and which reverse ones need no rule.
//!
//! An audit judges a lookup as enforcement does. It reports each one that a denial would answer differently.

use std::net::IpAddr;

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Rule};

use crate::cluster::intent::Intent;
use crate::policies::selection::Selection;

/// A subnet with more bits for its hosts has so many reverse names that a choice among them could carry data out.
const MAX_HOST_BITS: u8 = 16;

/// What has come of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupOutcome {
    /// A resolver has given records, of whatever type.
    Found,
    /// The name exists, but has no record of the type.
    Empty,
    /// A resolver says that the name does not exist.
    NoSuchName,
    /// The resolvers have failed, or have not answered.
    Failed,
    /// The container may ask no resolver, or not for this name.
    NotAsked,
}

impl LookupOutcome {
    /// Whether a lookup with this verdict says something about what the container needs.
    pub fn is_telling(self, verdict: Verdict) -> bool {
        match self {
            Self::Found | Self::Empty => true,
            // A denial says the same.
            Self::NoSuchName => false,
            // The name may exist, and would be denied once the resolver is back.
            Self::Failed => verdict == Verdict::Audited,
            Self::NotAsked => verdict == Verdict::Denied,
        }
    }
}

/// Whether a container may ask for the name of an address although no rule has the reverse name. Servers such as PostgreSQL ask for
/// their clients. The query goes to whoever has the address, so that must be one that the container has not chosen: a node's, or one
/// that a rule names, by a small subnet or by one of the address's `names`.
pub fn is_free_reverse_lookup(
    selection: &Selection<'_>,
    intent: &Intent,
    address: IpAddr,
    names: &[String],
) -> bool {
    let is_node = intent.nodes.values().any(|node| node.addr == address);
    let names_it = |rule: &Rule| match &rule.peer {
        Peer::Dns(pattern) => names.iter().any(|name| pattern.matches(name)),
        Peer::Subnet(net, except) => {
            net.max_prefix_len() - net.prefix_len() <= MAX_HOST_BITS
                && net.contains(&address)
                && !except.iter().any(|net| net.contains(&address))
        }
        _ => false,
    };
    let has_rule = |direction| {
        selection.in_force(direction).filter_map(|policy| policy.rules(direction)).flatten().any(names_it)
    };
    // Where the lookup passes anyway, it is recorded: the suggestion may replace the rule that names the address.
    let is_restricted = selection.mode(Direction::Out).is_some();
    is_node || is_restricted && [Direction::In, Direction::Out].into_iter().any(has_rule)
}
