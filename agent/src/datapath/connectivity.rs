//! Finds this node's underlay, has the [`Monitor`] check the peers over it, and decides from when the node serves.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Nat, NodeId};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::{Encryption, Intent};
use overlay_core::cluster::reachability::{Peer, ReachabilityReport};
use overlay_core::datapath::reconcile::links::Underlay;
use tracing::{info, warn};

use super::reachability::Monitor;
use super::reconciler::Kernel;
use crate::node::member::Member;

/// The underlay, and how far the data path works over it. [`crate::node::state::LocalState`] describes the published fields.
pub(crate) struct Connectivity {
    pub(crate) monitor: Monitor,
    pub(crate) underlay: Option<Underlay>,
    pub(crate) underlay_error: Option<String>,
    /// Whether the node comes back after its host's boot, and has not had its underlay since.
    pub(crate) is_booting: bool,
    pub(crate) is_serving: bool,
    pub(crate) encryption: Encryption,
}

/// The peers that one pass checks, and what was known of them when it began.
pub(crate) struct Paths {
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    pub(crate) report: ReachabilityReport,
    /// Whether programs on former maps recorded the replies, where this agent does not read them.
    pub(crate) was_deaf: bool,
}

impl Connectivity {
    /// `is_serving` tells whether an earlier run has left its programs in the kernel.
    pub(crate) fn new(monitor: Monitor, is_member: bool, is_serving: bool) -> Self {
        let (is_booting, encryption) = (is_member && !is_serving, Encryption::default());
        Self { monitor, underlay: None, underlay_error: None, is_booting, is_serving, encryption }
    }

    /// Finds the device that has this node's address. A missing device is logged once, because after a boot the
    /// agent may start before the address exists.
    pub(crate) async fn find_underlay(&mut self, member: &Member, kernel: &mut Kernel) {
        let snapshot = member.snapshot();
        let vteps = snapshot.view.nodes().chain(snapshot.view.departed()).map(|(_, fact)| fact.vtep);
        // The programs must stay on the devices that lead to nodes whose facts have yet to come.
        let intent = member.intent();
        let awaited = intent.nodes.values().filter(|_| !snapshot.settled).map(|node| node.addr);
        let mut vteps: BTreeSet<_> = vteps.chain(awaited).filter(|vtep| *vtep != member.addr()).collect();
        // Only the tunnel leads to these.
        vteps.retain(|vtep| !Nat::is_granted(*vtep) || intent.encryption().is_off());
        let underlay = if intent.nodes.get(&member.node()).is_some_and(|own| own.nat().is_some()) {
            let manager = intent.managers().next().map(|manager| manager.addr);
            kernel.underlay_behind_nat(member.addr(), manager, vteps).await
        } else {
            kernel.underlay(member.listen_addr(), member.addr(), vteps).await
        };
        let underlay = underlay.map(|underlay| underlay.with_tunnel(intent.encryption().stage));
        let (underlay, error) = match member.check_underlay(underlay) {
            Ok(underlay) => (Some(underlay), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        if error != self.underlay_error {
            match &error {
                Some(error) => warn!(%error, "waiting for the underlay device"),
                None => info!(addr = %member.listen_addr(), "the underlay device is available"),
            }
        }
        self.underlay = underlay;
        self.underlay_error = error;
    }

    /// Returns the peers to check. This node has to confirm the failure of those in `watched`.
    pub(crate) fn peers(
        &self,
        me: NodeId,
        view: &View,
        watched: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Peer> {
        let own = self.underlay.as_ref();
        let mut peers = own.map(|own| view.peers_to_check(me, own.advertised, own.mtu)).unwrap_or_default();
        for holder in watched {
            peers.entry(holder).and_modify(|peer| peer.is_watched = !peer.hearsay.has_departed);
        }
        peers
    }

    /// Begins a pass, and tells gossip which peers answer. The facts of the `awaited` nodes have yet to come.
    pub(crate) fn begin_pass<'a>(
        &self,
        member: &Member,
        peers: BTreeMap<NodeId, Peer>,
        awaited: impl Iterator<Item = &'a NodeId>,
        was_deaf: bool,
    ) -> Paths {
        // An endpoint remembers for ten minutes that a packet was too big. So the data path must not use an old MTU when
        // the endpoints get a larger one.
        self.monitor.set_mtus(&peers);
        let report = self.monitor.report();
        let mut liveness = if was_deaf { BTreeMap::new() } else { report.liveness.clone() };
        // Gossip waits for the verdicts on the nodes that are about to be asked.
        for node in peers.keys().copied().chain(awaited.copied()) {
            liveness.entry(node).or_default();
        }
        member.gossip().set_liveness(liveness);
        Paths { peers, report, was_deaf }
    }

    /// Notes that the tables are complete for this intent.
    pub(crate) fn note_complete(&mut self, intent: &Intent, Paths { peers, report, .. }: &Paths) {
        self.encryption = intent.encryption();
        self.is_serving |= report.unknown.is_empty() && report.liveness.len() == peers.len();
    }

    /// Ends a pass. From now on, the monitor checks its peers, and measures the round trips to those in `measured`.
    pub(crate) fn end_pass(&mut self, paths: &Paths, is_deaf: bool, measured: &BTreeSet<NodeId>) {
        self.is_booting &= self.underlay.is_none();
        if paths.was_deaf && !is_deaf {
            self.monitor.set_peers(None, &BTreeMap::new());
        }
        self.monitor.set_peers(self.underlay.as_ref(), &paths.peers);
        self.monitor.measure(measured, &paths.peers);
    }

    /// Forgets the underlay and the peers, because the node is in no cluster.
    pub(crate) fn clear(&mut self) {
        (self.underlay, self.underlay_error) = (None, None);
        (self.is_serving, self.is_booting) = (false, false);
        self.monitor.set_peers(None, &BTreeMap::new());
        self.monitor.measure(&BTreeSet::new(), &BTreeMap::new());
    }
}
