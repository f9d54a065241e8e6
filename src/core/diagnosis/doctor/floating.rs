//! Floating addresses that nobody announces, or that a stranger answers for.

use overlay_api::{Finding, FloatingRow, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::addresses::overview;

/// How many nodes a finding gives as evidence.
const MAX_EVIDENCE: usize = 5;

pub(super) fn findings(Examination { intent, view, is_settled, .. }: &Examination<'_>) -> Vec<Finding> {
    let addresses = intent.floating.values().filter(|_| *is_settled);
    addresses.filter_map(|address| finding(overview(address, intent, view))).collect()
}

fn finding(FloatingRow { address, nodes, obstacles, rival, .. }: FloatingRow) -> Option<Finding> {
    let what = format!(
        "the floating address {} ({})",
        address.name,
        list(&Vec::from_iter(address.ips.iter().map(ToString::to_string)))
    );
    if nodes.is_empty() {
        let evidence =
            obstacles.iter().take(MAX_EVIDENCE).map(|(node, obstacle)| format!("{node} {obstacle}"));
        return Some(Finding {
            summary: format!("no node announces {what}"),
            affected: "clients do not reach the published ports there".to_owned(),
            evidence: evidence.collect(),
            hint: "let a node meet its constraints and be able to announce it, and let most nodes reach each other".to_owned(),
            ..FindingKind::AddressUnannounced.finding(Place::default())
        });
    }
    let rival = rival?;
    Some(Finding {
        summary: format!("another machine answers for {what}"),
        affected: "some clients reach that machine, and not the cluster".to_owned(),
        evidence: vec![format!("{} has heard the MAC address {rival}", list(&nodes))],
        hint: "take the address away from that machine, and out of the range of any DHCP server".to_owned(),
        ..FindingKind::AddressContested.finding(Place { nodes, ..Place::default() })
    })
}
