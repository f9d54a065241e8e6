//! Chooses the witnesses, and replaces those that stay away.
//!
//! The managers may be on the smaller side of a split, and cannot tell that from the death of the others. So the witnesses of an
//! address change only with the consent of most of them, in two steps: first both sets count, and then only the new one.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{FloatingAddress, Level, Name, NodeId};

use super::absence::Absences;
use crate::addresses::{ElectionPeers, is_candidate};
use crate::cluster::facts::View;
use crate::cluster::intent::{Command, Intent, WitnessSets};
use crate::cluster::model::Node;
use crate::cluster::upgrade;
use crate::cluster::witnesses::{MAX_WITNESSES, Witnesses};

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

    /// Returns the command that stores the next step, if one is due. Call it each second, with a settled view.
    pub fn step(&mut self, intent: &Intent, view: &View, now: Duration) -> Option<Command> {
        self.absences.observe(intent.nodes.keys().copied().filter(|node| !view.is_attended(*node)), now);
        let sets = self.sets(intent, view);
        self.known = intent.floating.keys().cloned().collect();
        let lacks_copies =
            intent.level() < Level::EIGHTH && !upgrade::nodes::missing_copies(intent, &sets).is_empty();
        (sets != intent.witnesses || lacks_copies).then_some(Command::SetWitnesses(sets))
    }

    fn sets(&self, intent: &Intent, view: &View) -> WitnessSets {
        let has_spares =
            || intent.nodes.values().any(|node| intent.projects_on(node.id).assignments().next().is_some());
        if intent.floating.is_empty() && !has_spares() {
            return WitnessSets::default();
        }
        // Spares may run on both sides of a split, so these witnesses need not consent.
        let before = intent.witnesses_of(None).unwrap_or_default();
        let of_cluster = successor(&before, self.choose(intent, &before, |_| true), BTreeSet::new(), intent);
        let of_address =
            |it: &FloatingAddress| (it.name.clone(), self.of_address(it, &of_cluster, intent, view));
        WitnessSets {
            addresses: intent.floating.values().map(of_address).collect(),
            cluster: Some(of_cluster),
        }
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
        let is_orphan = listed.serial == 0 && !listed.most(|node| view.is_attended(node));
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
        let mut nodes: Vec<&Node> = intent.nodes.values().filter(|node| node.ephemeral.is_none()).collect();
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
    // The version is also above the numbers of sets that have been deleted.
    let serial = if is_same { before.serial } else { before.serial.max(intent.version).saturating_add(1) };
    Witnesses { serial, current, next }
}
