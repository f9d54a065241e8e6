//! Brings back the restrictions that only one node had. That node may lie, so its word only ever narrows what the managers have.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{
    AllowFrom, Ban, Constraint, Direction, NetworkId, Policy, PolicyMode, Selector, SelectorKey, ServiceId,
    Term,
};
use serde::{Deserialize, Serialize};

use super::restrictions::{NAME_OF_BANS, Restrictions, name_of_clients, name_of_constraints, name_of_policy};
use crate::cluster::intent::{BanCommand, Batch, Command, Intent, ServiceChange, UpdateNetwork, ban_key};
use crate::cluster::model::Service;

/// The restrictions of a node's last intent before a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerRestrictions {
    services: BTreeMap<ServiceId, (AllowFrom, BTreeSet<Constraint>)>,
    networks: BTreeMap<NetworkId, BTreeSet<Constraint>>,
    policies: Vec<Policy>,
    /// Lists are left out, because the managers lack their files.
    bans: Vec<Ban>,
}

impl FormerRestrictions {
    pub(super) fn of(intent: &Intent) -> Self {
        let of_service =
            |it: &Service| (it.id, (it.options.allow_from.clone(), it.options.constraints.clone()));
        Self {
            services: intent.services.values().map(of_service).collect(),
            networks: intent.networks.values().map(|it| (it.id, it.options.constraints.clone())).collect(),
            policies: intent.policies.values().cloned().collect(),
            bans: intent.bans.values().filter(|ban| ban.prefix().is_some()).cloned().collect(),
        }
    }

    /// The commands that narrow `intent` to these restrictions. They leave alone what users have changed since it had the
    /// `recovered` restrictions, except for bans, if those are among the `newer` ones. `now` is in seconds since the Unix epoch.
    pub fn commands(
        &self,
        intent: &Intent,
        recovered: &Restrictions,
        newer: &Restrictions,
        now: u64,
    ) -> Vec<Command> {
        let present = Restrictions::of(intent);
        let is_untouched = |name: String| present.agrees_with(recovered, &name);
        let further_constraints =
            |kind, name, former: &BTreeSet<Constraint>, present: &BTreeSet<Constraint>| {
                let is_stricter = former.is_superset(present)
                    && is_untouched(name_of_constraints(&format!("{kind} {name}")));
                Vec::from_iter(former.difference(present).filter(|_| is_stricter).cloned())
            };
        let mut commands = Vec::new();
        for service in intent.services.values() {
            let Some((clients, constraints)) = self.services.get(&service.id) else { continue };
            let constraints_add =
                further_constraints("service", &service.name, constraints, &service.options.constraints);
            let mut change = ServiceChange { constraints_add, ..ServiceChange::default() };
            if is_untouched(name_of_clients(service)) {
                let present = &service.options.allow_from;
                change.options.allow_from = present.intersection(clients).filter(|both| both != present);
            }
            if change != ServiceChange::default() {
                commands.push(Command::UpdateService { id: service.id, change });
            }
        }
        for network in intent.networks.values() {
            let Some(constraints) = self.networks.get(&network.id) else { continue };
            let mut options = network.options.clone();
            let further = further_constraints("network", &network.name, constraints, &options.constraints);
            options.constraints.extend(further);
            if options != network.options {
                let update = UpdateNetwork { id: network.id, options, labels: network.shown_labels() };
                commands.push(Command::Batch(Batch { update_networks: vec![update], ..Batch::default() }));
            }
        }
        let policies =
            self.policies.iter().filter(|it| is_untouched(name_of_policy(it)) && only_narrows(it, intent));
        let put_policies = Vec::from_iter(policies.cloned());
        if !put_policies.is_empty() {
            commands.push(Command::Batch(Batch { put_policies, ..Batch::default() }));
        }
        let end = |ban: &Ban| ban.until.unwrap_or(u64::MAX);
        let is_missing = |ban: &&Ban| end(ban) > intent.bans.get(&ban_key(ban)).map_or(now, end);
        let add =
            Vec::from_iter(self.bans.iter().filter(|ban| ban.prefix().is_some()).filter(is_missing).cloned());
        if !add.is_empty() && newer.has(NAME_OF_BANS) {
            commands.push(Command::Ban(BanCommand { add, now, ..BanCommand::default() }));
        }
        commands
    }
}

/// Whether `policy` differs from its version in `intent`, and allows nothing that the intent denies. The rules of all policies that
/// select a container add up, so a further policy may open what another one has closed.
fn only_narrows(policy: &Policy, intent: &Intent) -> bool {
    let is_enforced = |policy: &&Policy| policy.mode == PolicyMode::Enforce;
    let replaced = intent.policies.get(&policy.name).filter(is_enforced);
    let narrows = |direction| match (replaced.and_then(|it| it.rules(direction)), policy.rules(direction)) {
        (Some(present), Some(rules)) => rules.iter().all(|rule| present.contains(rule)),
        (Some(_), None) => false,
        (None, rules) => {
            let mut others =
                intent.policies.values().filter(is_enforced).filter(|it| it.rules(direction).is_some());
            rules.is_none_or(<[_]>::is_empty)
                || others.all(|other| are_disjoint(&other.selector, &policy.selector))
        }
    };
    is_enforced(&policy)
        && replaced.is_none_or(|it| it != policy && it.selector == policy.selector)
        && [Direction::In, Direction::Out].into_iter().all(narrows)
}

/// Whether two selectors ask for different values of one key. A container may be in several networks.
fn are_disjoint(one: &Selector, other: &Selector) -> bool {
    let is_exact =
        |term: &&Term| !term.is_negated && !term.values.is_empty() && term.key != SelectorKey::Network;
    one.terms().filter(is_exact).any(|term| {
        other.terms().filter(is_exact).any(|it| it.key == term.key && it.values.is_disjoint(&term.values))
    })
}
