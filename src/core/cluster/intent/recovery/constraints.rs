//! What the constraints of recovered networks and services depend on: the cluster's level.

use overlay_api::model::Level;

use super::sources::{CONFIRMED, Candidate, Sources};
use crate::cluster::intent::Intent;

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
    let raised = (Level::SIXTH.0..=Level::SUPPORTED.0).map(Level);
    let raised = raised.filter(|level| sources.confirm(|it| it.level() >= *level));
    let needed = networks.chain(services).chain(others).chain(raised).max();
    if let (Some(cluster), Some(needed)) = (&mut intent.cluster, needed.filter(|level| *level > Level::BASE))
    {
        cluster.level = cluster.level.max(needed);
    }
}
