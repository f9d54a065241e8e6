//! What others do to a host: its way out, its address, its routes and neighbours, the programs on its devices, and what the
//! agent has had to repair.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

use super::kinds::FindingKind;
use super::neighbours::PermanentNeighbour;
use super::symptoms::{shown_by, symptom};
use super::text::list;
use crate::cluster::facts::Symptom;
use crate::containers::calico;

/// The number of repairs, and the window, from which a repair counts as recurring. That is over once it has not been needed for a
/// while.
const REPEATS: usize = 4;
const WITHIN: Duration = Duration::from_mins(5);
const QUIET: Duration = Duration::from_secs(30);

/// Why a host's packets to an address go nowhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadEnd {
    /// It has no route.
    NoRoute,
    /// The router with this address does not answer ARP or Neighbour Discovery.
    Router(IpAddr),
}

/// A node's observations of its routes, its neighbours, and changes by other programs. The default is nothing wrong.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    /// The dead ends of the default routes that the host needs, for IPv4 and for IPv6.
    pub dead_ends: [Option<DeadEnd>; 2],
    /// The nodes for whose address several machines answer, with that address and the MAC addresses.
    pub conflicts: Vec<(NodeId, IpAddr, Vec<String>)>,
    /// The permanent neighbour entries that were checked.
    pub neighbours: Vec<PermanentNeighbour>,
    /// The destinations of the routes that overlap a network, with their symptoms.
    pub routes: Vec<(IpNet, Symptom)>,
    /// The programs of others that get packets first, if a path is silent. Each is described with its device.
    pub foreign_programs: Vec<String>,
    /// The addresses on Overlay's devices that Calico may take for the node's own.
    pub offered_to_calico: Vec<IpAddr>,
    /// What the agent has put back, each with the ages of the latest repairs, the oldest first.
    pub repairs: Vec<(String, Vec<Duration>)>,
}

impl DeadEnd {
    /// The cause and the fix, for users.
    pub fn explain(self) -> (String, &'static str) {
        match self {
            Self::NoRoute => (
                "the host has no route to the outside".to_owned(),
                "put the default route back, or remove the route or rule that blocks the way; `ip route` and `ip rule` show them",
            ),
            Self::Router(router) => (
                format!("the host's router {router} does not answer"),
                "check the router and the link to it, or correct the default route; `ip neigh` shows the router's state",
            ),
        }
    }
}

impl Surroundings {
    pub(super) fn symptoms(&self) -> impl Iterator<Item = Symptom> {
        self.dead_ends()
            .chain(self.conflicts())
            .chain(self.neighbours.iter().filter_map(PermanentNeighbour::symptom))
            .chain(self.routes.iter().map(|(_, symptom)| symptom.clone()))
            .chain(self.foreign_programs())
            .chain(self.calico())
            .chain(self.repairs())
    }

    fn dead_ends(&self) -> impl Iterator<Item = Symptom> {
        self.dead_ends.iter().zip(["IPv4", "IPv6"]).filter_map(|(dead_end, family)| {
            let (cause, hint) = (*dead_end)?.explain();
let kind = FindingKind::NoWayOut;
            let affected = format!("containers reach nothing outside by {family}, and clients there get no replies from this host");
            Some(Symptom { severity: kind.severity_unless(family == "IPv6"), ..symptom(kind, [&cause, &affected, hint]) })
        })
    }

    fn conflicts(&self) -> impl Iterator<Item = Symptom> {
        self.conflicts.iter().map(|(node, address, machines)| {
            let texts = [
                &format!("several machines answer for the node's address {address}"),
                "all traffic to that node, whenever it goes to the other machine",
                "give the other machine another address; `ip link` on the node shows which MAC address is its own",
            ];
            let evidence = vec![format!("{} answer", list(machines))];
            Symptom { evidence, towards: vec![*node], ..symptom(FindingKind::AddressConflict, texts) }
        })
    }

    fn foreign_programs(&self) -> Option<Symptom> {
        let texts = [
            "packets of other nodes do not arrive, and another BPF program gets them first",
            "traffic between the containers there and other hosts",
            "let that program pass packets on, or remove it; `bpftool net` lists it. If it is harmless, a firewall blocks the data port",
        ];
        shown_by(self.foreign_programs.iter().cloned(), symptom(FindingKind::ForeignProgram, texts))
    }

    fn calico(&self) -> Option<Symptom> {
        let texts = [
            "Calico may take an address of Overlay for the node's own",
            "the pods there then reach no other node",
            calico::HINT,
        ];
        let evidence =
            self.offered_to_calico.iter().map(|it| format!("Calico's method first-found accepts {it}"));
        shown_by(evidence, symptom(FindingKind::CalicoTakesAddress, texts))
    }

    /// Returns the symptom of recurring repairs. One program often changes several things, so the most frequent one names it.
    fn repairs(&self) -> Option<Symptom> {
        let repeating = self.repairs.iter().filter_map(|(what, ages)| {
            let recent = Vec::from_iter(ages.iter().copied().filter(|age| *age < WITHIN));
            let first = *recent.first()?;
            let last = *recent.last()?;
            let usual_pause = (first - last) / u32::try_from(recent.len()).ok()?;
            (recent.len() >= REPEATS && last < QUIET.max(3 * usual_pause)).then_some((
                recent.len(),
                first,
                what,
            ))
        });
        let mut repeating = Vec::from_iter(repeating);
        repeating.sort_by_key(|(times, ..)| Reverse(*times));
        let texts = [
            &format!("another program keeps changing {}", repeating.first()?.2),
            "traffic stops each time, until the agent has put it back",
            "find that program, such as a timer, a network manager or a tool for hardening, and make it leave this alone",
        ];
        let evidence = |(times, first, what): &(usize, Duration, &String)| {
            format!("the agent has put back {what} {times} times in {} s", first.as_secs())
        };
        shown_by(repeating.iter().map(evidence), symptom(FindingKind::RepairRepeats, texts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_is_a_finding_while_it_keeps_repeating() {
        let repeats = |ages: &[u64]| {
            let repairs =
                vec![("a setting".to_owned(), ages.iter().copied().map(Duration::from_secs).collect())];
            Surroundings { repairs, ..Surroundings::default() }.symptoms().count() == 1
        };
        assert!(repeats(&[9, 7, 5, 3]) && repeats(&[240, 180, 120, 60]));
        assert!(!repeats(&[7, 5, 3]) && !repeats(&[400, 7, 5, 3]) && !repeats(&[49, 47, 45, 43]));
    }
}
