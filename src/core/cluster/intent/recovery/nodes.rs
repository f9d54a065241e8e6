//! Who is a member after a recovery. It takes two witnesses to add a node or to remove one. A node that is added must also
//! show its certificate, and becomes a worker.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::NodeId;

use super::RecoveryReport;
use super::sources::{CONFIRMED, Sources, Witness};
use crate::cluster::intent::{AbsentNode, AbsentNodes, Intent, Revision, encryption, members};
use crate::cluster::model::Node;

/// The nodes that two members of `old` know as members, and that nobody knows as removed.
pub(super) fn vouched_for(old: &Intent, me: NodeId, witnesses: &[&Witness]) -> BTreeSet<NodeId> {
    let mut weights: BTreeMap<NodeId, usize> = BTreeMap::new();
    for witness in
        witnesses.iter().filter(|witness| witness.node == me || old.nodes.contains_key(&witness.node))
    {
        for node in witness.intent.nodes.keys() {
            *weights.entry(*node).or_default() += witness.weight(me);
        }
    }
    weights.retain(|node, weight| *weight >= CONFIRMED && removers(witnesses, *node).next().is_none());
    weights.into_keys().collect()
}

pub(super) fn recover(
    intent: &mut Intent,
    me: NodeId,
    witnesses: &[&Witness],
    vouched: &BTreeSet<NodeId>,
    report: &mut RecoveryReport,
) {
    for witness in witnesses {
        let Some(own) = witness.description(intent) else { continue };
        let name = own.display_name();
        if intent.nodes.contains_key(&own.id) {
            // The node proposes its description again by itself, and shows why it is refused.
            if intent.check_description(&own).and_then(|()| members::check_node(intent, &own, None)).is_ok() {
                intent.nodes.insert(own.id, own);
            }
        } else if vouched.contains(&own.id) {
            match admit(intent, witness, own, witnesses) {
                Ok(()) => report.recovered.push(format!("node {name}, as a worker")),
                Err(cause) => report.unrecovered.push(format!("node {name}: {cause}")),
            }
        } else if removers(witnesses, own.id).next().is_none() {
            report.add_stranger(&own.display_name());
        }
    }
    let members: Vec<&Witness> =
        witnesses.iter().copied().filter(|witness| intent.nodes.contains_key(&witness.node)).collect();
    for node in intent.nodes.clone().into_values().filter(|node| node.id != me) {
        if removers(&members, node.id).map(|witness| witness.weight(me)).sum::<usize>() >= CONFIRMED {
            members::delete(intent, node.id);
            report.removed.push(format!("node {}", node.display_name()));
        } else if let Some(witness) = removers(&members, node.id).next() {
            report.unrecovered.push(format!(
                "the removal of node {}: only {} knows of it; if it is true, run `overlayctl node rm --force {}`",
                node.display_name(),
                intent.hostname(witness.node),
                node.id.short()
            ));
        }
    }
    // Nodes that have come and gone since still have valid certificates.
    let gone = members.iter().flat_map(|witness| &witness.intent.removed);
    let gone: Vec<NodeId> = gone.copied().filter(|id| *id != me && !intent.nodes.contains_key(id)).collect();
    intent.removed.extend(gone);
}

/// Gives each node the newest availability that two witnesses confirm, unless its own replica is as new. A host in maintenance is
/// often down, or was cut off when it was drained.
pub(super) fn recover_availability(intent: &mut Intent, sources: &Sources<'_>) {
    for node in intent.nodes.values_mut() {
        if let Some(newest) = newest_confirmed(node.id, sources, |it| &it.availability) {
            (node.availability, node.drained_at) = (newest.availability, newest.drained_at);
        }
    }
}

/// Does the same for each node's end of the tunnel. With the old one, a node whose agent is away would be cut off, and a key that it
/// has replaced would be valid again.
pub(super) fn recover_tunnels(intent: &mut Intent, sources: &Sources<'_>) {
    for id in Vec::from_iter(intent.nodes.keys().copied()) {
        let Some(newest) = newest_confirmed(id, sources, |it| &it.tunnel) else { continue };
        let node = Node { tunnel: newest.tunnel.clone(), ..intent.nodes[&id].clone() };
        if encryption::check_node(intent, &node).is_ok() {
            intent.nodes.insert(id, node);
        }
    }
}

/// The newest description of a node whose `part` two witnesses confirm, unless the node's own replica is as new.
fn newest_confirmed<'a, T: PartialEq>(
    node: NodeId,
    sources: &Sources<'a>,
    part: fn(&Node) -> &T,
) -> Option<&'a Node> {
    let own = sources.replica_of(node).map(Revision::of);
    let in_newer = |it: &'a Intent| it.nodes.get(&node).filter(|_| Some(Revision::of(it)) > own).map(part);
    sources.newest_confirmed(in_newer)?.nodes.get(&node)
}

/// Returns the records of the `vouched` nodes that are no members yet. A node gets one only if two witnesses have its newest labels.
pub(super) fn records(intent: &Intent, vouched: &BTreeSet<NodeId>, sources: &Sources<'_>) -> AbsentNodes {
    let mut absent = AbsentNodes::default();
    for id in vouched.iter().filter(|id| !intent.nodes.contains_key(id)) {
        let record_in = |intent: &Intent| Some(AbsentNode::of(intent, intent.nodes.get(id)?));
        let Some(newest) = record_in(sources.newest().intent) else { continue };
        let with_newest_labels = |it| record_in(it).filter(|record| record.labels == newest.labels);
        if let Some(record) = sources.newest_confirmed(with_newest_labels).and_then(record_in) {
            absent.insert(*id, record, intent);
        }
    }
    absent
}

/// Adds a node that has joined since. As when it joined, it replaces a member whose address it has.
fn admit(intent: &mut Intent, witness: &Witness, node: Node, witnesses: &[&Witness]) -> Result<(), String> {
    let is_replaced = |other: &&Node| {
        (other.addr, other.gossip_port) == (node.addr, node.gossip_port)
            && witness.intent.removed.contains(&other.id)
            && witnesses.iter().all(|witness| witness.node != other.id)
    };
    let replaced = intent.nodes.values().find(is_replaced).map(|other| other.id);
    let checked =
        intent.check_in_place_of(&node, replaced).and_then(|()| members::check_node(intent, &node, replaced));
    checked.map_err(|error| error.to_string())?;
    if let Some(replaced) = replaced {
        members::delete(intent, replaced);
    }
    intent.nodes.insert(node.id, node);
    Ok(())
}

/// The other witnesses that say that `node` was removed.
fn removers<'a>(witnesses: &'a [&Witness], node: NodeId) -> impl Iterator<Item = &'a Witness> {
    witnesses.iter().copied().filter(move |it| it.node != node && it.intent.removed.contains(&node))
}

impl Witness {
    /// What the witness says about itself, with the role and the labels that it has in `intent`.
    fn description(&self, intent: &Intent) -> Option<Node> {
        let own = self.intent.nodes.get(&self.node)?;
        Some(Node {
            id: self.node,
            addr: self.addr,
            manager: intent.is_manager(self.node),
            labels: intent.nodes.get(&self.node).map(|known| known.labels.clone()).unwrap_or_default(),
            ephemeral: None,
            unknown: None,
            ca_generation: own.ca_generation.min(intent.cluster.as_ref()?.ca_generation),
            ..own.clone()
        })
    }
}
