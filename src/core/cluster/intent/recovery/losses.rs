//! Names what a recovery takes back that affects traffic. It compares the result with the newest replica, whoever has that.

use std::collections::BTreeSet;

use overlay_api::model::{Constraint, Name, NodeId};
use overlay_api::text::list;

use super::RecoveryReport;
use super::sources::Sources;
use crate::cluster::intent::{Intent, SharedMap, confirmation_hint};
use crate::cluster::model::Node;

/// Adds the differences between the recovered `intent` and the newest replica. The node `me` is about to be the only manager.
pub(super) fn report(intent: &Intent, me: NodeId, sources: &Sources<'_>, report: &mut RecoveryReport) {
    let newest = sources.newest().intent;
    if intent.encryption().wanted && !newest.encryption().wanted {
        let port = sources.old().nodes.values().find_map(|node| Some(node.tunnel.as_ref()?.port));
        let port = port.map_or_else(|| "the tunnel's port".to_owned(), |port| format!("UDP port {port}"));
        report.unrecovered.push(format!(
            "the end of encryption: it is on again, so nodes and their containers reach each other only if {port} is open between \
             them; to turn it off, open that port first, and then run `overlayctl cluster encryption off`"
        ));
    }
    changes("network", &intent.networks, &newest.networks, |network| &network.name, report);
    changes("service", &intent.services, &newest.services, |service| &service.name, report);
    for node in intent.nodes.values() {
        report_if_unknown(node, report);
        let Some(before) = newest.nodes.get(&node.id) else { continue };
        let name = &node.hostname;
        if before.availability != node.availability {
            report.unrecovered.push(format!(
                "the availability of node {name}: it is {} again; if that is wrong, run `overlayctl node update {name} \
                 --availability {}`",
                node.availability, before.availability
            ));
        }
        let key = |node: &Node| node.tunnel.as_ref().map(|tunnel| tunnel.key);
        let is_away = sources.replica_of(node.id).is_none();
        if is_away
            && intent.encryption().needs_tunnel()
            && key(before).is_some_and(|it| Some(it) != key(node))
        {
            report.unrecovered.push(format!(
                "the newest tunnel key of node {name}: its containers may be cut off until its agent is back; if its former key is \
                 in the wrong hands, run `overlayctl node rm --force {name}`"
            ));
        }
        let meets = |manager, constraints: &BTreeSet<Constraint>| {
            let node = Node { manager, ..node.clone() };
            constraints.iter().all(|constraint| node.meets(constraint))
        };
        if before.manager != (node.id == me) {
            let affected = intent.all_constraints().filter(|(_, it)| meets(true, it) != meets(false, it));
            let affected: Vec<String> = affected.map(|(name, _)| name).collect();
            let (role, command) = if before.manager { ("worker", "promote") } else { ("manager", "demote") };
            if !affected.is_empty() {
                report.unrecovered.push(format!(
                    "the role of node {name}: it is a {role} now, which changes whether it meets the constraints of {}; \
                     `overlayctl node {command} {name}` gives it its role back",
                    list(&affected, 5)
                ));
            }
        }
    }
}

/// Names a node if it is unknown, with the cause.
pub(crate) fn report_if_unknown(node: &Node, report: &mut RecoveryReport) {
    if let Some(cause) = &node.unknown {
        let (name, hint) = (&node.hostname, confirmation_hint(&node.id.short()));
        report.unrecovered.push(format!(
            "the labels of node {name}: {cause}, so it is unknown, and meets no constraint; {hint}"
        ));
    }
}

/// Names the recovered networks or services that the newest replica has changed or removed.
fn changes<K: Ord, T: PartialEq>(
    kind: &str,
    recovered: &SharedMap<K, T>,
    newest: &SharedMap<K, T>,
    name: impl Fn(&T) -> &Name,
    report: &mut RecoveryReport,
) {
    for (id, item) in recovered.iter().filter(|(id, item)| newest.get(id) != Some(item)) {
        let (change, name) = (if newest.contains_key(id) { "last change" } else { "removal" }, name(item));
        report.unrecovered.push(format!(
            "the {change} of the {kind} {name}, which only one node knows of; check it with `overlayctl {kind} inspect {name}`"
        ));
    }
}
