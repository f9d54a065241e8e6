//! What is wrong with a floating address, or would be if its holder failed.

use std::collections::BTreeSet;

use overlay_api::model::{Announcement, Availability, Endpoint, FloatingAddress};
use overlay_api::text::list;

use super::{MAX_CAUSES, NOTABLE_FAILURES, Overview};
use crate::addresses::egress_ip::wanted_egress_ip;
use crate::addresses::peers::{ElectionPeer, is_candidate};
use crate::cluster::facts::{Ability, Ineligibility, SelfTest};
use crate::cluster::intent::Intent;
use crate::cluster::witnesses::MAX_WITNESSES;
use crate::services::host_ports::HostPorts;

/// Something that is wrong with an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressFault {
    /// The kind of the fault.
    pub kind: AddressFaultKind,
    /// The causes, one line for each node.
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
    Some(match all.iter().find(|it| !intent.nodes.values().any(|node| node.meets(it))) {
        Some(constraint) => format!("no node meets the constraint {constraint}"),
        None => format!("no node meets all of the constraints {}", list(&all, MAX_CAUSES)),
    })
}

impl AddressFaultKind {
    /// Describes the fault for the address that is called `what`.
    pub fn summary(self, what: &str) -> String {
        match self {
            Self::Unannounced => format!("no node announces {what}"),
            Self::Broken | Self::Impaired => format!("{what} is on a node where it may not work"),
            Self::WithoutStandby => format!("no other node could take over {what}"),
        }
    }
}

impl<'a> Overview<'a> {
    /// Returns the address's faults, the worst first.
    pub fn faults(&self) -> Vec<AddressFault> {
        if self.announcers().next().is_none() {
            // An address conflict silences the holder for seconds at a time, and is a fault of its own.
            if self.conflicting_mac().is_some() {
                return Vec::new();
            }
            let mut causes = self.limitations(self.candidates());
            let is_elected = self.address.announce != Announcement::Bgp || self.claim.is_some();
            if is_elected && !self.peers.most(|witness| self.is_available(witness)) {
                causes.insert(0, self.lack_of_witnesses());
            }
            causes.extend(unmet_constraints(self.address, self.intent));
            return vec![AddressFault { kind: AddressFaultKind::Unannounced, causes }];
        }
        self.impairment().into_iter().chain(self.lack_of_standby()).collect()
    }

    fn limitations<'f>(&'f self, nodes: impl Iterator<Item = &'f ElectionPeer<'a>>) -> Vec<String> {
        let lines = nodes.filter_map(|it| Some(format!("{} {}", it.node.hostname, self.limitation(it)?)));
        BTreeSet::from_iter(lines).into_iter().collect()
    }

    /// The endpoints that leave from the address.
    pub fn egress_clients(&self) -> impl Iterator<Item = &'a Endpoint> {
        let is_this =
            |egress| self.intent.egress_address(&egress).is_ok_and(|it| it.name == self.address.name);
        let all = self.view.endpoints().map(|(_, endpoint)| endpoint);
        all.filter(move |endpoint| wanted_egress_ip(&[endpoint], self.intent).is_some_and(is_this))
    }

    fn impairment(&self) -> Option<AddressFault> {
        let possible = self.abilities_of_any_node();
        let mut fault = AddressFault { kind: AddressFaultKind::Impaired, causes: Vec::new() };
        for holder in self.announcers().filter(|it| it.is_attended && !self.is_undecided(it)) {
            let ineligibility = holder.fitness.ineligibility.filter(|it| !it.is_mild());
            let lacks = possible.difference(&holder.fitness.abilities);
            let lacks = Vec::from_iter(lacks.copied().filter(|ability| self.is_needed(*ability, holder)));
            let is_cut_off = matches!(ineligibility, Some(Ineligibility::NoLink | Ineligibility::OtherLan));
            if is_cut_off || lacks.contains(&Ability::RouteV4) {
                fault.kind = AddressFaultKind::Broken;
            }
            let is_drained = holder.node.availability == Availability::Drain && self.intent.nodes.len() > 1;
            let ineligibility = ineligibility.or(is_drained.then_some(Ineligibility::Drained));
            let hook = (holder.hook().failures >= NOTABLE_FAILURES).then_some(Ineligibility::HookFails);
            let texts = ineligibility
                .iter()
                .chain(&hook)
                .map(ToString::to_string)
                .chain(lacks.iter().map(Ability::lack));
            fault.causes.extend(texts.map(|text| format!("{} {text}", holder.node.hostname)));
            fault.causes.extend(self.split_from(holder));
        }
        (!fault.causes.is_empty()).then_some(fault)
    }

    /// Describes a candidate that no longer hears the holder on the LAN. Either of the two may be cut off.
    fn split_from(&self, holder: &ElectionPeer<'_>) -> Option<String> {
        let misses_it = |test: &SelfTest| test.unheard_holder == Some(holder.node.id);
        let other = self.candidates().find(|it| it.is_able() && it.self_test().is_some_and(misses_it))?;
        Some(format!(
            "{} no longer hears {} on the address's LAN, so one of them is cut off there",
            other.node.hostname, holder.node.hostname
        ))
    }

    /// Whether the holder's lack of an ability is a fault. A host that has never had a default route may well serve only its LAN,
    /// unless containers leave from the address.
    fn is_needed(&self, ability: Ability, holder: &ElectionPeer<'_>) -> bool {
        let is_missed =
            |test: &SelfTest| test.lost_routes.contains(&ability) || self.egress_clients().next().is_some();
        !ability.is_route() || holder.self_test().is_some_and(is_missed)
    }

    /// Returns the abilities that any answering node has. The lack of others is no fault of the address.
    fn abilities_of_any_node(&self) -> BTreeSet<Ability> {
        let host_ports = HostPorts::on(&self.address.ips, self.intent);
        let mut all = BTreeSet::new();
        for ElectionPeer { node, fitness, .. } in
            self.peers.nodes.iter().filter(|it| it.answers == Some(true))
        {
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

    /// Whether a witness is there, or will be in a moment.
    fn is_available(&self, witness: &ElectionPeer<'_>) -> bool {
        witness.is_present() || self.is_undecided(witness)
    }

    fn lack_of_witnesses(&self) -> String {
        let absent = self.peers.witnesses().filter(|witness| !self.is_available(witness));
        let mut absent: Vec<_> = absent.map(|witness| &witness.node.hostname).collect();
        absent.sort();
        let rule = format!("with {}, most witnesses must confirm a failure", self.address.announce);
        if absent.is_empty() {
            return format!("{rule}, which takes three running nodes or more that are not ephemeral");
        }
        format!(
            "{rule}, and these are away: {}; start them, or remove workers that are gone for good with `overlayctl node prune`",
            list(&absent, MAX_WITNESSES)
        )
    }

    fn lack_of_standby(&self) -> Option<AddressFault> {
        let [holder] = Vec::from_iter(self.announcers())[..] else { return None };
        if self.intent.nodes.len() == 1 {
            return None;
        }
        let others = || self.peers.without(holder.node.id).filter(|it| it.is_candidate);
        let could_confirm = |it: &ElectionPeer<'_>| it.node.id != holder.node.id && self.is_available(it);
        let needs_witnesses = self.address.announce != Announcement::Arp && self.claim.is_some();
        let causes = if others().next().is_none() {
            vec!["no other node meets its constraints".to_owned()]
        } else if !others().any(|it| self.is_undecided(it) || self.limitation(it).is_none()) {
            self.limitations(others())
        } else if needs_witnesses && !self.peers.most(could_confirm) {
            vec![self.lack_of_witnesses()]
        } else {
            return None;
        };
        Some(AddressFault { kind: AddressFaultKind::WithoutStandby, causes })
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::FloatingRow;
    use overlay_api::model::{MoveReason, Name};

    use super::*;
    use crate::addresses::{key, overview};
    use crate::cluster::facts::{Advertisement, Claim, View};
    use crate::fixtures::{cluster, fact, node_id};

    /// The first of two nodes has the address, until `change` alters the intent or their advertisements.
    fn row_with(change: impl FnOnce(&mut Intent, &mut [Advertisement; 2])) -> FloatingRow {
        let address = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 50].into()], Announcement::Arp);
        let claim = Some(Claim { term: 1, holder: node_id(1), reason: MoveReason::New, since: 0 });
        let standby =
            Advertisement { claim, self_test: Some(SelfTest::default()), ..Advertisement::default() };
        let mut advertisements = [Advertisement { announces: true, ..standby.clone() }, standby];
        let mut intent = cluster(2);
        change(&mut intent, &mut advertisements);
        let mut view = View::default();
        for (n, advertisement) in (1..).zip(advertisements) {
            let mut fact = fact(n, 1500);
            fact.advertisements.insert(key(&address), advertisement);
            view.node_view_mut(node_id(n)).fact = Some(fact);
        }
        overview(&address, &intent, &view)
    }

    #[test]
    fn users_hear_of_a_split_lan_a_drained_holder_and_a_rival() {
        let says = |row: &FloatingRow, text| matches!(&row.warnings[..], [only] if only.contains(text));
        let sound = row_with(|_, _| {});
        assert!(sound.warnings.is_empty() && !sound.is_leaving, "{sound:?}");

        let split =
            row_with(|_, [_, standby]| standby.self_test.as_mut().unwrap().unheard_holder = Some(node_id(1)));
        assert!(says(&split, "host-2 no longer hears host-1"), "{split:?}");

        let drain = |intent: &mut Intent| {
            intent.nodes.get_mut(&node_id(1)).unwrap().availability = Availability::Drain;
        };
        let drained = row_with(|intent, _| drain(intent));
        assert!(says(&drained, "host-1 is drained") && drained.is_leaving, "{drained:?}");
        let last = row_with(|intent, [_, standby]| {
            drain(intent);
            standby.obstacle = Some(Ineligibility::NoLink);
        });
        assert!(!last.is_leaving);

        let silenced = row_with(|_, [holder, _]| {
            holder.announces = false;
            holder.rival = Some([2; 6]);
        });
        assert!(says(&silenced, "another machine answers for front"), "{silenced:?}");
    }
}
