//! Decides which records make room in a full table: those of which one end is known to have ended. A record between containers
//! that run, or that may run on a node of which nothing is heard, never does.
//!
//! CI jobs have names of their own, and never come back. A stopped service or a nightly job does, so a workload that was seen for
//! long keeps its records while there are any of short-lived ones.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault};

use overlay_api::model::{EndpointId, NodeId, Peer, Selector, SelectorKey};
use siphasher::sip::SipHasher13;

use super::record::{ConnectionRecord, End, Tally};
use super::table::Table;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::policies::identity::Identity;

/// A workload is long-lived if its records span this time.
const LONG: u64 = 12 * 3600;
/// So many records of ended containers stay in any case, so that a crawler does not evict those of a nightly job.
const MIN_KEPT: usize = 256;

/// Which workloads run in the cluster, as far as a node knows.
pub struct Census<'a> {
    me: NodeId,
    intent: &'a Intent,
    view: &'a View,
    running: BTreeSet<u64>,
}

/// The records of one workload, among those that share a limit.
pub(super) struct Tenant<'a> {
    pub(super) identity: &'a Identity,
    pub(super) since: u64,
    pub(super) has_ended: bool,
    pub(super) records: &'a mut Table,
}

impl<'a> Census<'a> {
    /// `own` are the attachments of the node `me`.
    pub fn new(
        (me, own): (NodeId, &SharedMap<EndpointId, Attachment>),
        intent: &'a Intent,
        view: &'a View,
    ) -> Self {
        let local = Identity::of_local(own.values(), intent).map(|(it, _)| it);
        let announced =
            view.node_views().flat_map(|(_, facts)| Identity::of_node(facts.endpoints.values(), intent));
        let running = local.chain(announced.map(|(it, _)| it)).map(|it| digest(&it.workload())).collect();
        Self { me, intent, view, running }
    }

    /// Removes up to `wanted` records, the oldest first. Returns the number of their connections.
    pub(super) fn evict(&self, tenants: &mut [Tenant<'_>], wanted: usize) -> u64 {
        let long_lived = long_lived(tenants);
        let mut ranked = Vec::new();
        for (index, tenant) in tenants.iter().enumerate() {
            let own = tenant.has_ended.then(|| digest(&tenant.identity.workload()));
            for (row, (record, tally)) in tenant.records.iter().enumerate() {
                let other = other_workload(record)
                    .filter(|it| !self.running.contains(it) && !self.is_unheard(&tally.end));
                let is_long = own.iter().chain(&other).map(|it| long_lived.contains(it)).min();
                ranked
                    .extend(is_long.map(|is_long| (is_long, tally.last_active(), (index, row), tally.count)));
            }
        }
        ranked.sort_unstable();
        ranked.truncate(wanted.min(ranked.len().saturating_sub(MIN_KEPT)));
        if ranked.iter().any(|(is_long, ..)| !is_long) {
            ranked.retain(|(is_long, ..)| !is_long);
        }
        let evicted = BTreeMap::from_iter(ranked.into_iter().map(|(.., place, count)| (place, count)));
        for (index, tenant) in tenants.iter_mut().enumerate() {
            let mut rows = 0..;
            tenant.records.retain(|_, _| rows.next().is_some_and(|row| !evicted.contains_key(&(index, row))));
        }
        evicted.values().sum()
    }

    /// Whether a container may still run on a node whose facts are missing.
    fn is_unheard(&self, end: &End) -> bool {
        let Some(container) = &end.container else { return true };
        let networks =
            container.values(&SelectorKey::Network).iter().filter_map(|it| self.intent.network(it).ok());
        networks
            .flat_map(|network| end.addresses.iter().filter_map(|it| self.intent.block_of(network.id, *it)))
            .any(|block| block.node != self.me && self.view.node(block.node).is_none())
    }
}

fn long_lived(tenants: &[Tenant<'_>]) -> BTreeSet<u64> {
    let mut spans = BTreeMap::new();
    let mut note = |workload, since: u64, tally: &Tally| {
        let (first, last) = spans.entry(workload).or_insert((since, since));
        (*first, *last) = (since.min(*first), tally.last_active().max(*last));
    };
    for tenant in tenants {
        let own = digest(&tenant.identity.workload());
        for (record, tally) in tenant.records.iter() {
            note(own, tenant.since, tally);
            if let Some(other) = other_workload(record) {
                note(other, tally.first.unwrap_or(tally.last), tally);
            }
        }
    }
    spans
        .into_iter()
        .filter(|(_, (first, last))| last - first >= LONG)
        .map(|(workload, _)| workload)
        .collect()
}

fn other_workload(record: &ConnectionRecord) -> Option<u64> {
    let Peer::Containers(workload) = &record.peer else { return None };
    Some(digest(workload))
}

/// Stands for a workload in a hundredth of its memory. A collision only keeps a record.
fn digest(workload: &Selector) -> u64 {
    BuildHasherDefault::<SipHasher13>::default().hash_one(workload)
}
