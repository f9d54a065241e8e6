//! The DNS names under which a container knows an address. They are kept apart from the rules, so a new rule holds for an address that
//! the container has looked up before, and no lookup changes a rule.
//!
//! | module | decides |
//! |---|---|
//! | `answers` | when the node asks a resolver |
//! | `rules` | which names it resolves for a container |
//! | `upkeep` | which addresses a container keeps |
//! | `lookups` | which of a container's own lookups are recorded, and which reverse ones need no rule |
//! | `searches` | which of them are only variants with a search domain |
//! | `warnings` | where a rule by name cannot help a program that runs |

mod answers;
mod lookups;
mod rules;
mod searches;
mod upkeep;
mod warnings;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_api::model::DnsPattern;
use siphasher::sip::SipHasher13;

pub use self::answers::{Answer, Answers, Question, Upstream};
pub use self::lookups::{LookupOutcome, is_free_reverse_lookup};
pub use self::rules::{NameRules, has_exact_names};
pub use self::searches::Searches;
pub use self::upkeep::{NamedEntry, NamedTable, Tenure, Upkeep};
pub use self::warnings::{ResolvedNames, WILDCARD_CAVEAT, name_warnings, new_exact_names};
pub use super::selection::exact_name;
use super::selection::is_group;
use crate::cluster::intent::Intent;
use crate::cluster::underlay::is_link_local;

/// How many addresses a container keeps. The one that it has not used for the longest time makes room.
pub const MAX_NAMED: usize = 4096;

/// Whether a name in lower case stands for an address.
pub fn is_reverse(name: &str) -> bool {
    [".in-addr.arpa", ".ip6.arpa"].iter().any(|zone| name.ends_with(zone))
}

/// The number under which the data path knows a name or a wildcard. It is never 0.
pub fn name_id(pattern: &DnsPattern) -> u32 {
    (SipHasher13::new().hash(pattern.as_str().as_bytes()) as u32).max(1)
}

/// The addresses at which clouds hand out a machine's credentials, beside the link-local ones.
pub(crate) const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Whether a rule for a name opens this address of the name. Whoever owns a name must not lead a container to the cluster's nodes or
/// networks, or to the metadata of its host.
pub fn is_opened_by_name(address: IpAddr, intent: &Intent) -> bool {
    let address = address.to_canonical();
    !(is_link_local(address)
        || is_group(address.into())
        || METADATA.contains(&address)
        || intent.nodes.values().any(|node| node.addr == address)
        || intent.networks.values().any(|network| network.subnet_of(address).is_some()))
}

/// The names of one address, the latest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameList {
    /// The names, with spaces between them.
    pub text: String,
    /// The numbers of the names, and of the wildcards that match them.
    pub ids: Vec<u32>,
}

impl NameList {
    /// Keeps the first name, and as many of the others as there is room for.
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>, (max_ids, max_length): (usize, usize)) -> Self {
        let mut list = Self::default();
        let mut seen = BTreeSet::new();
        for name in names.into_iter().filter(|name| seen.insert(*name)) {
            let ids = Vec::from_iter(
                DnsPattern::all_for(name).map(|it| name_id(&it)).filter(|id| !list.ids.contains(id)),
            );
            if !list.text.is_empty() {
                if list.ids.len() + ids.len() > max_ids || list.text.len() + 1 + name.len() > max_length {
                    break;
                }
                list.text.push(' ');
            }
            list.text.push_str(name);
            list.ids.extend(ids.into_iter().take(max_ids));
        }
        list
    }
}
