//! Tells from the nodes' stances where a floating address is.

use overlay_api::FloatingRow;
use overlay_api::model::{FloatingAddress, MacAddr};

use super::circle::is_candidate;
use super::key;
use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Intent;

/// Who announces an address, why it has last moved, and who cannot announce it.
pub fn overview(address: &FloatingAddress, intent: &Intent, view: &View) -> FloatingRow {
    let stance = |node| view.node(node)?.stances.get(&key(address));
    let claim = intent.nodes.keys().filter_map(|node| stance(*node)?.claim).max();
    let mut row = FloatingRow::from(address.clone());
    (row.reason, row.moved_at) = claim.map(|claim| (claim.reason, claim.since)).unzip();
    for node in intent.nodes.values() {
        let is_down = view.node(node.id).is_none() || view.presence(node.id) <= Presence::Silent;
        let stance = stance(node.id).filter(|_| !is_down);
        if let Some(stance) =
            stance.filter(|it| it.announces && claim.is_none_or(|claim| claim.holder == node.id))
        {
            row.nodes.push(node.hostname.clone());
            row.rival = stance.rival.and_then(|mac| MacAddr::new(mac).ok()).map(|mac| mac.to_string());
        }
        let obstacle = match stance {
            _ if !is_candidate(address, node) => None,
            _ if is_down => Some("does not answer".to_owned()),
            Some(stance) if !view.is_unattended(node.id) => stance.obstacle.map(|it| it.to_string()),
            _ => Some("has an agent that is away or starting".to_owned()),
        };
        row.obstacles.extend(obstacle.map(|obstacle| (node.hostname.clone(), obstacle)));
    }
    row.nodes.sort();
    row
}
