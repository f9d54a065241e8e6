//! What the constraints of recovered networks and services depend on: the cluster's level, and the labels of the nodes.

use overlay_api::model::{Labels, Level};

use super::RecoveryReport;
use super::sources::{CONFIRMED, Candidate, Sources};
use crate::cluster::intent::{Intent, Revision};

/// Checks that the cluster can have the level that a candidate needs. The versions of nodes that are down may be outdated, so
/// the word of two witnesses counts for more.
pub(super) fn check_level<T>(
    intent: &Intent,
    candidate: &Candidate<'_, T>,
    level: Level,
) -> Result<(), String> {
    if candidate.weight >= CONFIRMED || level <= Level::BASE {
        return Ok(());
    }
    intent.check_level(level).map_err(|error| error.to_string())
}

/// Raises the level to that of all that was recovered.
pub(super) fn raise_level(intent: &mut Intent, sources: &Sources<'_>) {
    let networks = intent.networks.values().map(|network| sources.level_of(network));
    let services = intent.services.values().map(|service| sources.level_of(service));
    let others = (!intent.policies.is_empty() || !intent.floating.is_empty()).then_some(Level::FIFTH);
    let needed = networks.chain(services).chain(others).max();
    if let (Some(cluster), Some(needed)) = (&mut intent.cluster, needed.filter(|level| *level > Level::BASE))
    {
        cluster.level = cluster.level.max(needed);
    }
}

/// Gives the nodes the newest labels that two witnesses confirm, if anything has constraints. With its old labels, a node would
/// lose its endpoints, or get back into a network that it was shut out of.
pub(super) fn recover_labels(intent: &mut Intent, sources: &Sources<'_>, report: &mut RecoveryReport) {
    if intent.networks.values().all(|network| network.options.constraints.is_empty())
        && intent.services.values().all(|service| service.options.constraints.is_empty())
    {
        return;
    }
    for node in intent.nodes.values_mut() {
        let statements: Vec<(Revision, &Labels, usize)> = sources
            .all()
            .filter_map(|it| {
                Some((Revision::of(it.intent), &it.intent.nodes.get(&node.id)?.labels, it.weight))
            })
            .collect();
        let is_confirmed = |labels: &Labels| {
            statements.iter().filter(|it| it.1 == labels).map(|it| it.2).sum::<usize>() >= CONFIRMED
        };
        let confirmed = statements.iter().filter(|it| is_confirmed(it.1)).max();
        if let Some((_, labels, _)) = confirmed.filter(|it| *it.1 != node.labels) {
            node.labels.clone_from(labels);
            report.recovered.push(format!("labels of node {}", node.hostname));
        }
        if statements.iter().max().is_some_and(|newest| *newest.1 != node.labels) {
            report.unrecovered.push(format!(
                "the labels of node {0}: it takes two nodes to confirm their change; constraints may depend on them, so \
                 check them with `overlayctl node inspect {0}`",
                node.hostname
            ));
        }
    }
}
