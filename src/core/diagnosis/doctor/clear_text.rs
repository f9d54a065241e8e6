//! Nodes whose packets cross the Internet in clear, although no operator has asked for that.

use overlay_api::Finding;

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::intent::CLEAR_TEXT_HINT;

pub(super) fn finding(examination: &Examination<'_>) -> Option<Finding> {
    let place = examination.place(examination.intent.nodes_exposed_in_clear().map(|node| node.id));
    (!place.nodes.is_empty()).then(|| Finding {
        summary: format!("The cluster does not encrypt, and has a public address on {}", list(&place.nodes)),
        affected: "whoever is between the nodes can read and forge the containers' packets".to_owned(),
        hint: CLEAR_TEXT_HINT.to_owned(),
        ..FindingKind::ClearText.finding(place)
    })
}
