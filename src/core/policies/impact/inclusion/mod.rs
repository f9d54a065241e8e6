//! Tells whether some rules allow all that others do. A policy may have 20,000 rules, so it never compares all pairs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::iter::successors;

use ipnet::IpNet;
use overlay_api::model::{DnsPattern, Peer, Ports, Rule, Term};

use crate::policies::identity::relative_terms;
use crate::policies::records::overlap;
use crate::policies::rulebook::{PortPrefix, prefixes};

/// An index costs more than it saves for up to this number of changed rules.
const MAX_UNINDEXED: usize = 8;

/// Returns whether each of `rules` is [included](includes) in one of `others`. None of `rules` has an empty list of ports.
pub(super) fn includes_all(others: &[&Rule], rules: &[&Rule]) -> bool {
    let same: HashSet<_> = others.iter().map(|other| (&other.peer, &other.ports)).collect();
    let changed: Vec<_> = rules.iter().filter(|rule| !same.contains(&(&rule.peer, &rule.ports))).collect();
    if changed.len() <= MAX_UNINDEXED {
        return changed.iter().all(|rule| others.iter().any(|other| includes(other, rule)));
    }
    let mut index: HashMap<Peer, BTreeMap<PortPrefix, Vec<&Rule>>> = HashMap::new();
    for other in others {
        let by_ports = index.entry(keys(&other.peer).swap_remove(0)).or_default();
        prefixes(other).into_iter().for_each(|ports| by_ports.entry(ports).or_default().push(other));
    }
    changed.iter().all(|rule| {
        keys(&rule.peer).iter().filter_map(|key| index.get(key)).any(|by_ports| {
            // A wider rule has all ports of this one, so the rules with the rarest port are enough.
            let having = |ports| widening(ports).filter_map(|wider| by_ports.get(&wider));
            let lists = prefixes(rule).into_iter().map(|ports| having(ports).collect::<Vec<_>>());
            let rarest = lists.min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>());
            rarest.into_iter().flatten().flatten().any(|other| includes(other, rule))
        })
    })
}

/// Returns the key of a peer in the index, and then the keys of all peers that may include it.
fn keys(peer: &Peer) -> Vec<Peer> {
    let of_net = |net| Peer::Subnet(net, [].into());
    let of_term = |term: &Term| Peer::Containers([term.clone()].into_iter().collect());
    let mut keys = match peer {
        Peer::Subnet(net, _) => successors(Some(*net), IpNet::supernet).map(of_net).collect(),
        Peer::Dns(pattern) => DnsPattern::all_for(pattern.as_str()).map(Peer::Dns).collect(),
        // The later conditions, such as the name, tell containers apart better than the project does.
        Peer::Containers(all) => Vec::from_iter(all.terms()).into_iter().rev().map(of_term).collect(),
        _ => Vec::new(),
    };
    keys.push(Peer::Any);
    keys
}

/// Returns a block of ports and all larger blocks that contain it.
fn widening(PortPrefix { protocol, port, bits }: PortPrefix) -> impl Iterator<Item = PortPrefix> {
    (0..=bits).rev().map(move |bits| {
        let first = ((u32::from(protocol) << 16) | u32::from(port)) & (u32::MAX << (24 - bits));
        PortPrefix { protocol: (first >> 16) as u8, port: first as u16, bits }
    })
}

/// Whether a rule is for all of these ports, or for none.
pub(super) fn has_ports(rule: &Rule, ports: Ports) -> Option<bool> {
    let Some(listed) = &rule.ports else { return Some(true) };
    let mut shared = listed.iter().filter_map(|it| overlap(*it, ports));
    if shared.clone().any(|it| it == ports) {
        return Some(true);
    }
    shared.next().is_none().then_some(false)
}

/// Whether a rule is sure to allow all that another one does.
pub(super) fn includes(rule: &Rule, other: &Rule) -> bool {
    #[cfg(test)]
    tests::count_comparison();
    let has_all_ports = || match &other.ports {
        None => rule.ports.is_none(),
        Some(all) => all.iter().all(|ports| has_ports(rule, *ports) == Some(true)),
    };
    includes_peer(&rule.peer, &other.peer) && has_all_ports()
}

/// Whether a peer is sure to match all that another one does.
pub(super) fn includes_peer(peer: &Peer, other: &Peer) -> bool {
    match (peer, other) {
        (Peer::Any, _) | (Peer::Outside, Peer::Dns(_)) => true,
        (Peer::Containers(wide), Peer::Containers(narrow)) => {
            wide.terms().all(|term| narrow.terms().any(|it| it == term))
                && relative_terms(wide).all(|term| relative_terms(narrow).any(|it| it == term))
        }
        (Peer::Dns(wide), Peer::Dns(narrow)) => wide.matches(narrow.as_str()),
        (Peer::Subnet(wide, gaps), Peer::Subnet(narrow, its_gaps)) => {
            let is_harmless =
                |gap: &IpNet| !intersect(gap, narrow) || its_gaps.iter().any(|it| it.contains(gap));
            wide.contains(narrow) && gaps.iter().all(is_harmless)
        }
        _ => peer == other,
    }
}

pub(super) fn intersect(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

#[cfg(test)]
mod tests;
