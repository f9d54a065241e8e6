//! Chooses the witnesses, and replaces those that stay away.
//!
//! The managers may be on the smaller side of a split, and cannot tell that from the death of the others. So the witnesses of an
//! address change only with the consent of most of them, in two steps: first both sets count, and then only the new one.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{FloatingAddress, Labels, Name, Node, NodeId};

use super::absence::Absences;
use crate::addresses::{ElectionPeers, is_candidate};
use crate::cluster::facts::View;
use crate::cluster::intent::{Command, Intent, NodeChange, ephemeral_timeout};
use crate::cluster::witnesses::{MAX_WITNESSES, WITNESSES_LABEL, Witnesses, is_supported_by};

/// How long a witness may be away before another node takes its place.
const MAX_ABSENCE: Duration = Duration::from_secs(10);

/// The number of witnesses while fewer than [`MAX_WITNESSES`] nodes run. Four would survive no more failures, and two none.
const MIN_WITNESSES: usize = 3;

/// What a leader has observed for its choice.
#[derive(Debug, Clone)]
pub struct WitnessChoice {
    absences: Absences,
    /// The addresses at the last step. Any other one is new, so no node that is cut off knows of it.
    known: BTreeSet<Name>,
}

impl WitnessChoice {
    /// Begins with the intent that a new leader has.
    pub fn new(intent: &Intent) -> Self {
        Self { absences: Absences::default(), known: intent.floating.keys().cloned().collect() }
    }

    /// Returns the commands that store the next step. Call it each second, with a settled view.
    pub fn step(&mut self, intent: &Intent, view: &View, now: Duration) -> Vec<Command> {
        self.absences.observe(intent.nodes.keys().copied().filter(|node| !view.is_attended(*node)), now);
        let labels = self.labels(intent, view);
        self.known = intent.floating.keys().cloned().collect();
        let keeps_copy = |node: &&Node| node.manager && is_supported_by(&node.version);
        // The new copies come first, so that there is always one.
        let (keepers, others): (Vec<_>, Vec<_>) = intent.nodes.values().partition(keeps_copy);
        if keepers.is_empty() {
            return Vec::new();
        }
        let written = keepers.into_iter().filter_map(|node| relabel(node, &labels));
        written.chain(others.into_iter().filter_map(|node| relabel(node, &Labels::new()))).collect()
    }

    fn labels(&self, intent: &Intent, view: &View) -> Labels {
        let has_spares =
            || intent.nodes.values().any(|node| intent.projects_on(node.id).assignments().next().is_some());
        if intent.floating.is_empty() && !has_spares() {
            return Labels::new();
        }
        // Spares may run on both sides of a split, so these witnesses need not consent.
        let before = Witnesses::stored(intent, WITNESSES_LABEL).unwrap_or_default();
        let chosen = self.choose(intent, &before, |_| true);
        let of_cluster = successor(&before, chosen, BTreeSet::new(), intent);
        let mut labels = Labels::from([(WITNESSES_LABEL.to_owned(), of_cluster.label())]);
        // Older nodes derive the witnesses of an address from the list of members. While one runs, all nodes must.
        if view.nodes().all(|(_, fact)| is_supported_by(&fact.version)) {
            for address in intent.floating.values() {
                let witnesses = self.of_address(address, &of_cluster, intent, view);
                labels.insert(Witnesses::key(&address.name), witnesses.label());
            }
        }
        labels
    }

    fn of_address(
        &self,
        address: &FloatingAddress,
        of_cluster: &Witnesses,
        intent: &Intent,
        view: &View,
    ) -> Witnesses {
        let peers = ElectionPeers::from_view(address, intent, view);
        let listed = &peers.listed;
        let choose = |incumbents| self.choose(intent, incumbents, |node| is_candidate(address, node));
        // The former leader has died before it stored a set, and the members that stand in for one cannot consent to another.
        let is_orphan = listed.serial == 0
            && !listed.most(|node| view.is_attended(node))
            && intent.nodes.values().all(|node| is_supported_by(&node.version));
        if is_orphan || !self.known.contains(&address.name) {
            return successor(listed, choose(of_cluster), BTreeSet::new(), intent);
        }
        if !listed.next.is_empty() && peers.is_list_confirmed() {
            return successor(listed, listed.next.clone(), BTreeSet::new(), intent);
        }
        let mut joint = Witnesses { next: choose(listed), ..listed.clone() };
        if joint.next == joint.current || !joint.most(|node| view.is_attended(node)) {
            joint.next.clear();
        }
        successor(listed, joint.current, joint.next, intent)
    }

    /// The nodes that are most likely to stay, and to be where the failover is needed.
    fn choose(
        &self,
        intent: &Intent,
        incumbents: &Witnesses,
        is_candidate: impl Fn(&Node) -> bool,
    ) -> BTreeSet<NodeId> {
        let absence = |node: &Node| {
            self.absences
                .length(node.id)
                .filter(|length| *length >= MAX_ABSENCE || !incumbents.contains(node.id))
        };
        let mut nodes: Vec<&Node> =
            intent.nodes.values().filter(|node| ephemeral_timeout(node).is_none()).collect();
        nodes.sort_by_cached_key(|node| {
            let has_project = intent.projects_on(node.id).footprints().next().is_some();
            let merits = [
                absence(node).is_none(),
                is_candidate(node),
                node.manager,
                node.nat().is_none(),
                incumbents.contains(node.id),
                has_project,
            ];
            (std::cmp::Reverse(merits), absence(node))
        });
        let running = nodes.iter().filter(|node| absence(node).is_none()).count();
        let size = if running >= MAX_WITNESSES { MAX_WITNESSES } else { MIN_WITNESSES };
        nodes.iter().take(size).map(|node| node.id).collect()
    }
}

/// These sets, with a higher serial number if they differ from those `before`.
fn successor(
    before: &Witnesses,
    current: BTreeSet<NodeId>,
    next: BTreeSet<NodeId>,
    intent: &Intent,
) -> Witnesses {
    let is_same = before.serial > 0 && before.current == current && before.next == next;
    // The version is also above the numbers of labels that have been deleted.
    let serial = if is_same { before.serial } else { before.serial.max(intent.version).saturating_add(1) };
    Witnesses { serial, current, next }
}

/// The command that leaves a node with exactly these labels of witnesses, unless it has them.
fn relabel(node: &Node, wanted: &Labels) -> Option<Command> {
    let outdated =
        node.labels.keys().filter(|key| key.starts_with(WITNESSES_LABEL) && !wanted.contains_key(*key));
    let mut labels_add = wanted.clone();
    labels_add.retain(|key, value| node.labels.get(key) != Some(value));
    let change = NodeChange { availability: None, labels_rm: outdated.cloned().collect(), labels_add };
    (change != NodeChange::default()).then_some(Command::UpdateNode { node: node.id, change, at: 0 })
}
