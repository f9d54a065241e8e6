//! Floating addresses that nobody announces, that do not work where they are, that could not move, or that a stranger answers for.

use std::collections::BTreeSet;

use overlay_api::model::FloatingAddress;
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::addresses::{AddressFault, AddressFaultKind, Overview};

pub(super) fn findings(Examination { intent, view, is_settled, .. }: &Examination<'_>) -> Vec<Finding> {
    let addresses = intent.floating.values().filter(|_| *is_settled);
    addresses.flat_map(|address| of_address(address, &Overview::of(address, intent, view))).collect()
}

fn of_address(address: &FloatingAddress, overview: &Overview<'_>) -> Vec<Finding> {
    let what = format!("the floating IP {} ({})", address.name, list(&Vec::from_iter(&address.ips)));
    let row = overview.row();
    let place = Place { nodes: row.nodes, ..Place::default() };
    let of_fault = |fault: AddressFault| {
        let mut place = place.clone();
        if matches!(fault.kind, AddressFaultKind::Broken | AddressFaultKind::Impaired) {
            place.endpoints = BTreeSet::from_iter(overview.egress_clients().map(|it| it.name.to_string()))
                .into_iter()
                .collect();
        }
        finding(fault, &what, place)
    };
    let mut findings = Vec::from_iter(overview.faults().into_iter().map(of_fault));
    findings.extend(row.rival.map(|rival| Finding {
        summary: format!("another machine answers for {what}"),
        affected: "some clients reach that machine, and not the cluster".to_owned(),
        evidence: vec![format!("its holder has heard the MAC address {rival}")],
        hint: "take the address away from that machine, and out of the range of any DHCP server".to_owned(),
        ..FindingKind::AddressContested.finding(place.clone())
    }));
    findings
}

fn finding(AddressFault { kind, causes }: AddressFault, what: &str, place: Place) -> Finding {
    let (finding_kind, affected, hint) = match kind {
        AddressFaultKind::Unannounced => (
            FindingKind::AddressUnannounced,
            "clients do not reach the published ports there",
            "fix what the evidence names on one node, and let most nodes reach each other",
        ),
        AddressFaultKind::Broken | AddressFaultKind::Impaired => (
            FindingKind::AddressImpaired,
            "the address's clients, and the containers that leave from it, as far as they need that",
            "fix what the evidence names, on the holder or on another node; `overlayctl address move` moves the address",
        ),
        AddressFaultKind::WithoutStandby => (
            FindingKind::AddressWithoutStandby,
            "nobody yet; if its node fails, the address stops working, wholly or in part",
            "fix what the evidence names, so that a second node can do all that the holder does",
        ),
    };
    Finding {
        severity: finding_kind.severity_unless(kind == AddressFaultKind::Impaired),
        summary: kind.summary(what),
        affected: affected.to_owned(),
        evidence: causes,
        hint: hint.to_owned(),
        ..finding_kind.finding(place)
    }
}
