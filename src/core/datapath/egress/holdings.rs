//! The floating IP addresses that this node holds, and what their changes mean for the host's connection tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::datapath::reconcile::floating::DesiredFloating;

/// The addresses that this node held at the last update, with the terms of its claims.
#[derive(Debug, Default)]
pub struct Holdings(Option<BTreeMap<IpAddr, u64>>);

/// The addresses for which the host has outdated entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OutdatedEntries {
    /// These entries must go. If the address came back, they would reject the connections' packets. If it has changed, they would
    /// keep translating to it.
    pub lost: BTreeSet<IpAddr>,
    /// A new term shows that another node has held these without this one's knowledge. Their entries have outdated windows, but must
    /// stay, because the keepalives may already have passed them.
    pub regained: BTreeSet<IpAddr>,
}

impl Holdings {
    /// Compares what the node with this VTEP holds now with the last update. Before the first, it may have held any address.
    pub fn update(&mut self, floating: &DesiredFloating, vtep: IpAddr) -> Option<OutdatedEntries> {
        let held = floating.held_by(vtep);
        let mut outdated = OutdatedEntries::default();
        match &self.0 {
            None => outdated.lost.extend(floating.sources.keys().filter(|ip| !held.contains_key(ip))),
            Some(before) => {
                let changed = before.iter().filter(|(ip, term)| held.get(ip) != Some(term));
                (outdated.regained, outdated.lost) =
                    changed.map(|(ip, _)| *ip).partition(|ip| held.contains_key(ip));
            }
        }
        self.0 = Some(held);
        (outdated != OutdatedEntries::default()).then_some(outdated)
    }
}
