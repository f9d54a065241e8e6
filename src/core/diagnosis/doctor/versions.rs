//! Members that are older than the last release. They keep the cluster below level 7.

use overlay_api::Finding;
use overlay_api::model::Level;

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::awaited::OLD_MEMBER_HINT;

pub(super) fn finding(examination: &Examination<'_>) -> Option<Finding> {
    let too_old = Vec::from_iter(examination.intent.nodes_below(Level::SEVENTH));
    let place = examination.place(too_old.iter().map(|node| node.id));
    (!too_old.is_empty()).then(|| Finding {
        summary: format!("On {}, the agent is older than 0.6.0", list(&place.nodes)),
        evidence: too_old.iter().map(|node| format!("{} has {}", node.hostname, node.version)).collect(),
        affected: "networks, services and policies cannot change".to_owned(),
        hint: OLD_MEMBER_HINT.to_owned(),
        ..FindingKind::AgentTooOld.finding(place)
    })
}
