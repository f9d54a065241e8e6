//! Recovers the labels of the nodes. Constraints depend on the operator's labels. Those of `overlayctl compose` say what a project
//! should run, where its spares are, and which host has its data.
//!
//! The sources may have different levels. So their fields and tables are compared as labels, which every level can be written as.

use std::collections::BTreeSet;

use overlay_api::model::{Labels, NodeId};

use super::RecoveryReport;
use super::sources::{CONFIRMED, Sources};
use crate::cluster::intent::{Intent, Revision, user_labels};
use crate::cluster::migrations::projects::{is_of_table, project_of};
use crate::cluster::model::Node;

/// The cause for which a node is unknown if too few witnesses have its last labels.
pub(super) const UNCONFIRMED_LABELS: &str = "a recovery could not confirm the last change of its labels";

/// Gives the nodes the newest labels that two witnesses confirm. For those of projects, the only witness is enough. The others
/// could let that witness into a network that it was shut out of. A node whose labels stay in doubt becomes unknown.
pub(super) fn recover(intent: &mut Intent, me: NodeId, sources: &Sources<'_>, report: &mut RecoveryReport) {
    let (mut recovered, mut doubted) = (BTreeSet::new(), BTreeSet::new());
    for node in intent.nodes.values_mut() {
        let (changed, unconfirmed) =
            recover_part(node, sources, sources.needed(), |key| project_of(key).is_some());
        recovered.extend(changed.iter().filter_map(|key| project_of(key)));
        doubted.extend(unconfirmed.iter().filter_map(|key| project_of(key)));
        let (changed, unconfirmed) = recover_part(node, sources, CONFIRMED, |key| !is_of_table(key));
        if !changed.is_empty() {
            report.recovered.push(format!("labels of node {}", node.hostname));
        }
        if let Some(cause) = cause_of_doubt(node, sources).filter(|_| node.id != me) {
            node.labels.insert(Node::UNKNOWN_LABEL.to_owned(), cause.to_owned());
        } else if !unconfirmed.is_empty() {
            report.unrecovered.push(format!(
                "the labels of node {0}: it takes two nodes to confirm their change; constraints may depend on them, so \
                 check them with `overlayctl node inspect {0}`",
                node.hostname
            ));
        }
    }
    report.recovered.extend(recovered.iter().map(|project| format!("changes of project {project}")));
    report.unrecovered.extend(doubted.iter().map(|project| {
        format!(
            "a change of project {project} that only one node knows of; run `overlayctl compose up` for it"
        )
    }));
    for node in sources.best().nodes.values().filter(|node| !intent.nodes.contains_key(&node.id)) {
        report_projects_of(sources.best(), node, report);
    }
}

/// Says why a node may have had other labels than those that were recovered, if it may. One witness is enough for that, as
/// for every restriction: the others may only have missed the change.
fn cause_of_doubt(node: &Node, sources: &Sources<'_>) -> Option<&'static str> {
    let labels = user_labels(node);
    let labels_in = |intent: &Intent| intent.nodes.get(&node.id).map(user_labels);
    let agreeing = sources.all().filter(|source| labels_in(source.intent).as_ref() == Some(&labels));
    let last_agreed = agreeing.map(|source| Revision::of(source.intent)).max();
    let newest = sources.all().map(|source| source.intent).filter(|it| !it.removed.contains(&node.id));
    let newest =
        newest.max_by_key(|it| Revision::of(it)).filter(|it| Some(Revision::of(it)) > last_agreed)?;
    Some(match labels_in(newest) {
        Some(_) => UNCONFIRMED_LABELS,
        None => "it had expired before a recovery, so no node knew its last labels or whether it was drained",
    })
}

/// Recovers the labels whose keys are `in_part`. Returns the keys that have changed, and those of a newer, unconfirmed change.
fn recover_part(
    node: &mut Node,
    sources: &Sources<'_>,
    needed: usize,
    in_part: fn(&str) -> bool,
) -> (Vec<String>, Vec<String>) {
    let part = |labels: Labels| -> Labels { labels.into_iter().filter(|(key, _)| in_part(key)).collect() };
    let statements: Vec<(Revision, Labels, usize)> = sources
        .all()
        .filter_map(|it| {
            Some((
                Revision::of(it.intent),
                part(it.intent.labels_for_clients(it.intent.nodes.get(&node.id)?)),
                it.weight,
            ))
        })
        .collect();
    let weight =
        |labels: &Labels| statements.iter().filter(|it| it.1 == *labels).map(|it| it.2).sum::<usize>();
    let old = part(node.labels.clone());
    let new = statements.iter().filter(|it| weight(&it.1) >= needed).max().map_or(&old, |it| &it.1);
    node.labels.retain(|key, _| !in_part(key));
    node.labels.extend(new.clone());
    let differing = |other: &Labels| {
        new.keys().chain(other.keys()).filter(|key| new.get(*key) != other.get(*key)).cloned().collect()
    };
    (differing(&old), differing(statements.iter().max().map_or(new, |newest| &newest.1)))
}

/// Names the projects that had containers or data on a node which is no member after the recovery.
pub(crate) fn report_projects_of(before: &Intent, lost: &Node, report: &mut RecoveryReport) {
    report.unrecovered.extend(before.projects_on(lost.id).footprints().map(|(project, _)| {
        let node = lost.display_name();
        format!("what project {project} had on the former node {node}; run `overlayctl compose up` for it")
    }));
}
