//! What one node knows about all nodes when it makes findings.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Place;
use overlay_api::model::{NodeId, UnderlayFamily};

use super::AnnouncedFaults;
use crate::cluster::facts::{Path, Report, View};
use crate::cluster::intent::Intent;
use crate::datapath::tunnel;

/// The seconds for which a silent data port may belong to a host that is not yet known to be down.
const SILENCE_GRACE: u64 = 10;

/// Paths, by the node that has probed and the other one.
pub(super) type Paths = BTreeMap<(NodeId, NodeId), Path>;

/// The input of [`diagnose`](super::diagnose).
pub struct Examination<'a> {
    /// The node that examines.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The facts that it has.
    pub view: &'a View,
    /// What is wrong with the endpoints in these facts.
    pub announced: &'a AnnouncedFaults,
    /// The nodes whose agents its gossip takes for alive.
    pub alive: &'a BTreeSet<NodeId>,
    /// Whether it has had the time to hear of all nodes.
    pub is_settled: bool,
    /// Its own report, and those of the nodes that have just answered it. For the others, what they have announced counts.
    pub reports: &'a BTreeMap<NodeId, Report>,
    /// The time in seconds since the Unix epoch.
    pub now: u64,
}

impl Examination<'_> {
    /// The newest report of each member that has one.
    pub(super) fn all_reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        let announced = |node: &NodeId| self.view.node(*node).map(|fact| &fact.report);
        let members = self.intent.nodes.keys();
        members.filter_map(move |node| Some((*node, self.reports.get(node).or_else(|| announced(node))?)))
    }

    /// All that is known about paths between members.
    pub(super) fn paths(&self) -> Paths {
        let mut paths = BTreeMap::new();
        for (from, fact) in self.view.nodes() {
            let lasting =
                fact.unreached.iter().filter(|(_, since)| self.now.abs_diff(**since) >= SILENCE_GRACE);
            let silent = |to, since| Path { is_silent: true, since: Some(since), ..Path::new(to) };
            paths.extend(lasting.map(|(to, since)| ((from, *to), silent(*to, *since))));
        }
        for (from, report) in self.all_reports() {
            paths.extend(report.paths.iter().map(|path| ((from, path.to), path.clone())));
        }
        paths.retain(|(from, to), _| {
            from != to && [from, to].iter().all(|it| self.intent.nodes.contains_key(it))
        });
        paths
    }

    /// The place of a fault on these nodes.
    pub(super) fn place(&self, nodes: impl IntoIterator<Item = NodeId>) -> Place {
        let mut nodes: Vec<String> = nodes.into_iter().map(|node| self.intent.unique_name(node)).collect();
        nodes.sort();
        Place { nodes, ..Place::default() }
    }

    /// The size on the NICs of a packet that nodes measure with this size. They measure inside the tunnel.
    pub(super) fn on_the_wire(&self, bytes: u16) -> u16 {
        let own = self.intent.nodes.get(&self.me).filter(|_| self.intent.encryption().has_tunnel());
        bytes.saturating_add(own.map_or(0, |own| tunnel::overhead(UnderlayFamily::of(own.addr))))
    }

    /// The seconds since the earliest of these times.
    pub(super) fn age(&self, times: impl IntoIterator<Item = Option<u64>>) -> Option<u32> {
        self.now.checked_sub(times.into_iter().flatten().min()?)?.try_into().ok()
    }

    /// The endpoints on these nodes, as words.
    pub(super) fn endpoints_on(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let endpoints = nodes.into_iter().flat_map(|node| self.view.endpoints_of(node));
        let names: BTreeSet<_> = endpoints.map(|endpoint| &endpoint.name).collect();
        match Vec::from_iter(names).as_slice() {
            [] => "the containers there".to_owned(),
            names => format!("the containers there ({})", super::text::list(names)),
        }
    }
}
