//! Agents that do not support the cluster's level. Those of release 98b5dfd start all the same, and call themselves ready.

use overlay_api::Finding;
use overlay_api::model::Level;

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;

pub(super) fn finding(examination: &Examination<'_>) -> Option<Finding> {
    let Examination { intent, view, alive, .. } = examination;
    let level = intent.level();
    // The managers do not accept such a version, so only the facts have it.
    let too_old =
        view.nodes().filter(|(node, fact)| alive.contains(node) && Level::of_version(&fact.version) < level);
    let too_old = Vec::from_iter(too_old);
    let place = examination.place(too_old.iter().map(|(node, _)| *node));
    let evidence = too_old.iter().map(|(node, fact)| {
        format!("{} supports only level {}", intent.hostname(*node), Level::of_version(&fact.version))
    });
    (!too_old.is_empty()).then(|| Finding {
        summary: format!("On {}, the agent does not support the cluster's level {level}", list(&place.nodes)),
        evidence: evidence.collect(),
        affected: "the node ignores the settings that need this level, and cannot work as a manager"
            .to_owned(),
        hint: "upgrade Overlay there again; nothing is lost".to_owned(),
        ..FindingKind::AgentTooOld.finding(place)
    })
}
