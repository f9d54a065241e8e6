//! Compares the permanent entries in the host's table of neighbours with what its links answer. Each question is a broadcast, so
//! a routine asks only for an entry that is new or suspect.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::future::join_all;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::tunnel::public_address;
use overlay_core::diagnosis::doctor::{Depth, PermanentNeighbour};
use overlayd_kernel::netlink::{NeighbourEntry, Netlink, OUTSIDE};

/// The number of entries that are asked for in one examination.
const MAX_ASKED: usize = 16;

/// The entries that were looked at, and whether each was wrong.
#[derive(Default)]
pub(super) struct Neighbours(BTreeMap<NeighbourEntry, bool>);

impl Neighbours {
    /// Checks the permanent neighbour entries. `suspects` are the nodes with a faulty path, and `failing` the other machines with
    /// which connections fail.
    pub(super) async fn observe(
        &mut self,
        netlink: &Netlink,
        intent: &Intent,
        suspects: &[NodeId],
        failing: &[IpAddr],
        depth: Depth,
    ) -> Option<Vec<PermanentNeighbour>> {
        let entries = netlink.permanent_neighbours().ok()?;
        self.0.retain(|entry, _| entries.contains(entry));
        let is_calm = depth == Depth::Routine && suspects.is_empty() && failing.is_empty();
        if entries.iter().all(|entry| is_calm && self.0.get(entry) == Some(&false)) {
            return None;
        }

        let mut targets = Vec::from_iter(OUTSIDE.iter().chain(failing).map(|address| (*address, None)));
        for node in intent.nodes.values() {
            let addresses = BTreeSet::from_iter(public_address(intent, node).into_iter().chain([node.addr]));
            targets.extend(addresses.into_iter().map(|address| (address, Some(node.id))));
        }
        // For each entry in use: whether it is suspect, and the nodes behind it.
        let mut used = BTreeMap::<NeighbourEntry, (bool, Vec<NodeId>)>::new();
        for (address, node) in targets {
            let hop = netlink.neighbour_towards(address).await;
            let Some(entry) = entries.iter().find(|it| Some((it.device, it.address)) == hop) else {
                continue;
            };
            let (is_suspect, nodes) = used.entry(*entry).or_default();
            *is_suspect |= failing.contains(&address) || node.is_some_and(|node| suspects.contains(&node));
            nodes.extend(node);
        }
        self.0.extend(entries.iter().filter(|entry| !used.contains_key(*entry)).map(|entry| (*entry, false)));

        let mut due = Vec::new();
        for (entry, (is_suspect, nodes)) in used {
            let urgency = match self.0.get(&entry) {
                Some(true) => 0,
                _ if is_suspect => 1,
                None => 2,
                Some(false) if depth == Depth::Thorough => 3,
                Some(false) => continue,
            };
            due.push((urgency, entry, nodes));
        }
        due.sort();
        due.truncate(MAX_ASKED);
        let asked =
            join_all(due.iter().map(|(_, entry, nodes)| netlink.check_neighbour(*entry, nodes.clone())))
                .await;
        for ((_, entry, _), found) in due.iter().zip(&asked) {
            self.0.insert(*entry, found.as_ref().is_some_and(PermanentNeighbour::is_wrong));
        }
        Some(asked.into_iter().flatten().collect())
    }
}
