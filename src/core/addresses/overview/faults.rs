//! What is wrong with a floating address, or would be if its holder failed.

use std::collections::BTreeSet;

use overlay_api::model::{Announcement, Endpoint, FloatingAddress};
use overlay_api::text::list;

use super::{MAX_CAUSES, NOTABLE_FAILURES, Overview};
use crate::addresses::circle::{Fellow, is_candidate};
use crate::addresses::exit::announced_exit;
use crate::cluster::facts::{Ability, Obstacle, SelfTest};
use crate::cluster::intent::Intent;
use crate::services::host_ports::HostPorts;

/// Something that is wrong with an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressFault {
    /// What it is.
    pub kind: AddressFaultKind,
    /// Why, one line for each node.
    pub causes: Vec<String>,
}

/// What can be wrong with an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressFaultKind {
    /// No node announces it.
    Unannounced,
    /// Its holder is cut off from the clients.
    Broken,
    /// Not all works on its holder.
    Impaired,
    /// No other node could take it over.
    WithoutStandby,
}

/// Says that no node meets the constraints of an address, if none does.
pub fn unmet_constraints(address: &FloatingAddress, intent: &Intent) -> Option<String> {
    if intent.nodes.values().any(|node| is_candidate(address, node)) {
        return None;
    }
    let all = Vec::from_iter(&address.constraints);
    Some(match all.iter().find(|it| !intent.nodes.values().any(|node| it.is_met_by(node))) {
        Some(constraint) => format!("no node meets the constraint {constraint}"),
        None => format!("no node meets all of the constraints {}", list(&all, MAX_CAUSES)),
    })
}

impl AddressFaultKind {
    /// Says it about the address that is called `what`.
    pub fn summary(self, what: &str) -> String {
        match self {
            Self::Unannounced => format!("no node announces {what}"),
            Self::Broken | Self::Impaired => format!("{what} is on a node where not all works"),
            Self::WithoutStandby => format!("no other node could take over {what}"),
        }
    }
}

impl<'a> Overview<'a> {
    /// What is wrong, the worst first.
    pub fn faults(&self) -> Vec<AddressFault> {
        if self.announcers().next().is_none() {
            let mut causes = self.handicaps(self.candidates());
            causes.extend(unmet_constraints(self.address, self.intent));
            return vec![AddressFault { kind: AddressFaultKind::Unannounced, causes }];
        }
        self.impairment().into_iter().chain(self.lack_of_standby()).collect()
    }

    fn handicaps<'f>(&'f self, nodes: impl Iterator<Item = &'f Fellow<'a>>) -> Vec<String> {
        let lines = nodes.filter_map(|it| Some(format!("{} {}", it.node.hostname, self.handicap(it)?)));
        BTreeSet::from_iter(lines).into_iter().collect()
    }

    /// The endpoints that leave from the address.
    pub fn guests(&self) -> impl Iterator<Item = &'a Endpoint> {
        let is_this =
            |egress| self.intent.egress_address(&egress).is_ok_and(|it| it.name == self.address.name);
        let all = self.view.endpoints().map(|(_, endpoint)| endpoint);
        all.filter(move |endpoint| announced_exit(&[endpoint], self.intent).is_some_and(is_this))
    }

    fn impairment(&self) -> Option<AddressFault> {
        let possible = self.abilities_of_any_node();
        let mut fault = AddressFault { kind: AddressFaultKind::Impaired, causes: Vec::new() };
        for holder in self.announcers().filter(|it| it.is_attended && !self.is_undecided(it)) {
            let obstacle = holder.fitness.obstacle.filter(|it| !it.is_mild());
            let lacks = possible.difference(&holder.fitness.abilities);
            let lacks = Vec::from_iter(lacks.copied().filter(|ability| self.is_needed(*ability, holder)));
            let is_cut_off = matches!(obstacle, Some(Obstacle::NoLink | Obstacle::OtherLan));
            if is_cut_off || lacks.contains(&Ability::RouteV4) {
                fault.kind = AddressFaultKind::Broken;
            }
            let hook = (holder.hook().failures >= NOTABLE_FAILURES).then_some(Obstacle::HookFails);
            let texts =
                obstacle.iter().chain(&hook).map(ToString::to_string).chain(lacks.iter().map(Ability::lack));
            fault.causes.extend(texts.map(|text| format!("{} {text}", holder.node.hostname)));
        }
        (!fault.causes.is_empty()).then_some(fault)
    }

    /// A host that has never had a default route may well serve only its LAN, unless containers leave from the address.
    fn is_needed(&self, ability: Ability, holder: &Fellow<'_>) -> bool {
        let is_missed =
            |test: &SelfTest| test.lost_routes.contains(&ability) || self.guests().next().is_some();
        !ability.is_route() || holder.self_test().is_some_and(is_missed)
    }

    /// What no node can do is no fault of the address.
    fn abilities_of_any_node(&self) -> BTreeSet<Ability> {
        let host_ports = HostPorts::on(&self.address.ips, self.intent);
        let mut all = BTreeSet::new();
        for Fellow { node, fitness, .. } in self.circle.0.iter().filter(|it| it.answers == Some(true)) {
            all.extend(fitness.abilities.iter().copied().filter(Ability::is_route));
            all.extend(
                host_ports
                    .served_by(node, self.view.endpoints_of(node.id))
                    .into_iter()
                    .map(Ability::HostPort),
            );
        }
        all
    }

    fn lack_of_standby(&self) -> Option<AddressFault> {
        let [holder] = Vec::from_iter(self.announcers())[..] else { return None };
        if self.intent.nodes.len() == 1 {
            return None;
        }
        let others = || self.circle.without(holder.node.id).filter(|it| it.is_candidate);
        let witnesses = self.circle.witnesses().iter().filter(|it| it.node.id != holder.node.id);
        let witnesses = witnesses.filter(|it| it.is_present() || self.is_undecided(it)).count();
        let needs_witnesses = self.address.announce != Announcement::Arp && self.claim.is_some();
        let causes = if others().next().is_none() {
            vec!["no other node meets its constraints".to_owned()]
        } else if !others().any(|it| self.is_undecided(it) || self.handicap(it).is_none()) {
            self.handicaps(others())
        } else if needs_witnesses && !self.circle.is_majority(witnesses) {
            let announce = self.address.announce;
            vec![format!(
                "with {announce}, most witnesses must confirm a failure, which takes three running nodes or more"
            )]
        } else {
            return None;
        };
        Some(AddressFault { kind: AddressFaultKind::WithoutStandby, causes })
    }
}
