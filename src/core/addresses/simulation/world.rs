//! The hosts, their LANs and their faults.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_api::model::Announcement;

use super::cloud::Service;
use crate::addresses::TestResult;
use crate::cluster::facts::{Ability, Card, Ineligibility};
use crate::cluster::model::Node;
use crate::fixtures::node;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut(usize),
    AgentStops(usize),
    /// The node's agent gossips, but never gets far enough to advertise anything about the address.
    AgentStalls(usize),
    Drain(usize),
    /// The node does not meet the address's constraints, or is unknown.
    Unmet(usize),
    /// The node reaches no other one, not even by ARP, but still its router.
    CutOff(usize),
    BrokenPath(usize, usize),
    /// The nodes with a bit in this mask reach only each other.
    Split(u32),
    NoRoute(usize),
    /// The node has no backend for a port with `mode=host`.
    NoBackend(usize),
    /// The node's hook says no to everything.
    HookBroken(usize),
    Api(Service),
    /// The manager refuses the tickets of expired workers.
    TokenRotated,
}

/// A cluster. Node 0 is its manager.
#[derive(Debug, Clone, Copy)]
pub(super) struct World {
    pub(super) size: usize,
    pub(super) announce: Announcement,
    /// So many of the last nodes are on another LAN with the same subnet.
    pub(super) at_home: usize,
    /// Whether the other nodes have their own addresses in that subnet.
    pub(super) is_anchored: bool,
    /// A bit for each worker that expires after 10 seconds.
    pub(super) ephemeral: u8,
    /// The first node of the address's election.
    pub(super) first: usize,
    pub(super) chance: u64,
}

/// The faults of the moment.
#[derive(Debug, Default)]
pub(super) struct Faults(pub(super) Vec<Fault>);

impl World {
    pub(super) const fn of(size: usize, announce: Announcement, chance: u64) -> Self {
        Self { size, announce, at_home: 0, is_anchored: true, ephemeral: 0, first: 0, chance }
    }

    pub(super) const fn is_ephemeral(&self, n: usize) -> bool {
        n > 0 && n < 8 && self.ephemeral & (1 << n) != 0
    }

    pub(super) fn is_at_home(&self, n: usize) -> bool {
        self.announce == Announcement::Arp && n + self.at_home >= self.size
    }

    pub(super) fn member(&self, n: usize) -> Node {
        let addr = if self.is_anchored && !self.is_at_home(n) {
            [192, 0, 2, n as u8]
        } else {
            [203, 0, 113, n as u8]
        };
        Node { addr: addr.into(), manager: n == 0, ..node(n as u8) }
    }
}

/// The NIC of a node, whose MAC address consists of the node's number.
pub(super) fn card(n: usize) -> Card {
    Card { net: IpNet::new_assert([192, 0, 2, n as u8].into(), 24), mac: [n as u8; 6], router: None }
}

impl Faults {
    pub(super) fn has(&self, fault: Fault) -> bool {
        self.0.contains(&fault)
    }

    pub(super) fn runs(&self, n: usize) -> bool {
        !self.has(Fault::PowerCut(n)) && !self.has(Fault::AgentStops(n))
    }

    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        self.0.iter().all(|fault| match *fault {
            Fault::PowerCut(n) | Fault::CutOff(n) => n != one && n != other,
            Fault::BrokenPath(a, b) => (a, b) != (one, other) && (b, a) != (one, other),
            Fault::Split(mask) => mask >> one & 1 == mask >> other & 1,
            _ => true,
        })
    }

    /// Whether a node is reachable for all, and eligible.
    pub(super) fn is_available(&self, n: usize) -> bool {
        self.0.iter().all(|fault| match *fault {
            Fault::PowerCut(it) | Fault::CutOff(it) | Fault::Drain(it) | Fault::Unmet(it) => it != n,
            Fault::BrokenPath(one, other) => one != n && other != n,
            Fault::Split(_) => false,
            _ => true,
        })
    }

    pub(super) fn ineligibility(&self, n: usize) -> Option<Ineligibility> {
        let all = [(Ineligibility::Unmet, Fault::Unmet(n)), (Ineligibility::Drained, Fault::Drain(n))];
        all.into_iter().find_map(|(reason, fault)| self.has(fault).then_some(reason))
    }

    pub(super) fn abilities(&self, n: usize) -> BTreeSet<Ability> {
        let all = [(Ability::RouteV4, Fault::NoRoute(n)), (Ability::HostPort(443), Fault::NoBackend(n))];
        all.into_iter().filter(|(_, fault)| !self.has(*fault)).map(|(ability, _)| ability).collect()
    }

    /// How the cloud treats the calls of a node.
    pub(super) fn service(&self, n: usize) -> Service {
        let service = self.0.iter().find_map(|fault| match *fault {
            Fault::HookBroken(it) if it == n => Some(Service::Fails(TestResult::No)),
            Fault::Api(service) => Some(service),
            _ => None,
        });
        service.unwrap_or(Service::Prompt)
    }
}
