//! Decides how much of a pass new facts, changes of local containers and the passing of time need.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, NodeId};

use super::links::Underlay;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;
use crate::policies::PerContainer;

/// The average number of entries that a resync reads from the kernel and compares. That takes some milliseconds.
const ENTRIES_PER_RESYNC: usize = 5_000;

/// Returns the nodes other than `me` whose endpoints have changed since the view `before`. `None` if a node itself has changed.
pub fn only_endpoints(me: NodeId, before: &View, view: &View) -> Option<Vec<NodeId>> {
    let mut nodes = view.only_endpoints_changed(before)?;
    // A node takes its own endpoints from its attachments.
    nodes.retain(|node| *node != me);
    Some(nodes)
}

/// The local containers that a pass visits, because something about them has changed. Where it is an `Option`, `None` stands for all.
#[derive(Debug, Default)]
pub struct Changed {
    /// Their network namespaces.
    pub containers: BTreeSet<NetnsId>,
    /// All endpoints that they have now.
    pub attachments: SharedMap<EndpointId, Attachment>,
    /// The ids of those, and of the endpoints that they had in the last pass.
    pub endpoints: BTreeSet<EndpointId>,
    /// The names of the host devices of both.
    pub devices: BTreeSet<String>,
}

/// Finds what has [`Changed`] from one pass to the next.
#[derive(Debug, Default)]
pub struct ChangeTracker {
    containers: PerContainer<Vec<EndpointId>>,
    attachments: SharedMap<EndpointId, Attachment>,
    /// What bears on all containers.
    common: Option<((Intent, Option<Underlay>), View)>,
}

impl ChangeTracker {
    /// Begins a pass. The devices of the `touched` containers have changed in the kernel.
    pub fn next(
        &mut self,
        (intent, view, underlay): (&Intent, &View, Option<&Underlay>),
        attachments: &SharedMap<EndpointId, Attachment>,
        veth_prefix: &str,
        touched: impl Iterator<Item = NetnsId>,
    ) -> Option<Changed> {
        let mut changed = Changed { containers: touched.collect(), ..Changed::default() };
        let outdated = self.containers.update(attachments, intent, |all| {
            changed.containers.insert(all[0].netns.id);
            all.iter().map(|it| it.endpoint.id).collect()
        });
        let before = std::mem::replace(&mut self.attachments, attachments.clone());
        let (nodes, policies) = (intent.nodes.clone(), intent.policies.clone());
        let common = (Intent { nodes, policies, ..Intent::default() }, underlay.cloned());
        let (_, former_view) =
            self.common.replace((common.clone(), view.clone())).filter(|(former, _)| *former == common)?;
        view.only_endpoints_changed(&former_view)?;
        let ids = changed.containers.iter().filter_map(|netns| self.containers.get(*netns)).flatten();
        changed.attachments = ids.map(|id| (*id, attachments[id].clone())).collect();
        let former = outdated.iter().flatten().flatten().map(|id| &before[id]);
        for attachment in former.chain(changed.attachments.values()) {
            if attachment.netns.is_host() || attachment.endpoint.is_of_host() {
                return None;
            }
            changed.containers.insert(attachment.netns.id);
            changed.endpoints.insert(attachment.endpoint.id);
            changed.devices.insert(attachment.host_ifname(veth_prefix));
        }
        Some(changed)
    }
}

/// Takes the entries with these keys out of a map, or all.
pub fn take<K: Ord, V>(map: &mut BTreeMap<K, V>, keys: Option<&BTreeSet<K>>) -> BTreeMap<K, V> {
    let Some(keys) = keys else { return std::mem::take(map) };
    keys.iter().filter_map(|key| map.remove_entry(key)).collect()
}

/// Counts the periodic resyncs, so that a node with large tables reads them less often, and costs as little at rest as others.
#[derive(Debug, Default)]
pub struct Resyncs {
    without_reading: usize,
}

impl Resyncs {
    /// Counts one, and returns whether it reads tables with so many entries again.
    pub const fn next_reads(&mut self, entries: usize) -> bool {
        self.without_reading += 1;
        let is_due = self.without_reading * ENTRIES_PER_RESYNC >= entries;
        if is_due {
            self.without_reading = 0;
        }
        is_due
    }

    /// Counts a resync, and returns whether it computes the services of all `backends` again. Each costs what five entries cost.
    pub const fn next_balances(&mut self, backends: usize) -> bool {
        self.next_reads(backends * 5)
    }

    /// Counts a resync, and returns whether it visits all local `endpoints`. Each costs what ten entries cost.
    pub const fn next_visits(&mut self, endpoints: usize) -> bool {
        self.next_reads(endpoints * 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_tables_are_read_less_often() {
        for (entries, expected) in [(0, 12), (5_000, 12), (5_001, 6), (20_000, 3)] {
            let mut resyncs = Resyncs::default();
            assert_eq!(
                (0..12).filter(|_| resyncs.next_reads(entries)).count(),
                expected,
                "{entries} entries"
            );
        }
    }
}
