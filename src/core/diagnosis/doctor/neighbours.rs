//! Permanent entries in a host's table of neighbours that lead to the wrong machine. The kernel never corrects them, and what
//! they do to a path looks like a firewall.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::Finding;
use overlay_api::model::{MacAddr, NodeId};

use super::absent::Absent;
use super::examination::Examination;
use super::kinds::{FindingKind, hides};
use super::symptoms::symptom;
use super::text::list;
use crate::cluster::facts::Symptom;

/// A permanent entry that the host's packets use.
#[derive(Debug, Clone)]
pub struct PermanentNeighbour {
    /// The address of a node, a router or another machine.
    pub address: IpAddr,
    /// The name of the entry's device.
    pub device: String,
    /// The entry's MAC address, which need not be a valid one.
    pub mac: [u8; 6],
    /// The machines that have just answered for the address.
    pub answers: Vec<MacAddr>,
    /// The nodes that the host reaches through it.
    pub nodes: Vec<NodeId>,
}

impl PermanentNeighbour {
    /// Whether the address belongs to another machine. If none answers, that is unknown.
    pub fn is_wrong(&self) -> bool {
        !self.answers.is_empty() && self.answers.iter().all(|it| it.bytes() != self.mac)
    }

    pub(super) fn symptom(&self) -> Option<Symptom> {
        let Self { address, device, mac, answers, nodes } = self;
        let text = format!("the permanent neighbour entry for {address} is wrong");
        let affected = format!("all that this host sends to {address}, or through it");
        let hint = format!(
            "run `ip neigh delete {address} dev {device}` there, and correct the host's configuration if that has the entry"
        );
        let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
        self.is_wrong().then(|| Symptom {
            evidence: vec![format!(
                "the entry on {device} has {mac}, but {} answers for {address}",
                list(answers)
            )],
            towards: nodes.clone(),
            ..symptom(FindingKind::WrongNeighbour, [&text, &affected, &hint])
        })
    }
}

/// Removes the findings that blame the nodes behind wrong entries. Those at the node with the entry are hidden as by any symptom.
pub(super) fn hide_effects(examination: &Examination<'_>, absent: &Absent, findings: &mut Vec<Finding>) {
    let kind = FindingKind::WrongNeighbour;
    let reports = examination.all_reports().filter(|(node, _)| !absent.contains_key(node));
    let wrong = reports.flat_map(|(_, report)| &report.symptoms).filter(|it| kind.is(&it.kind));
    let behind = BTreeSet::from_iter(examination.place(wrong.flat_map(|it| it.towards.clone())).nodes);
    let is_behind = |nodes: &[String]| !nodes.is_empty() && nodes.iter().all(|node| behind.contains(node));
    findings.retain(|it| !hides(kind.code(), &it.kind) || !is_behind(&it.place.nodes));
}
