//! Computes the difference between the desired and the observed tables of policies.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::Vni;

use crate::cluster::diff::differences;
use crate::datapath::reconcile::desired::DesiredPolicies;
use crate::datapath::reconcile::tables::{Keys, PolicyAction, PolicyTables, Steps};

/// Plans from one pass to the next. Its plans equal those of [`plan_policies`], but it compares only the guards, rules and security
/// identities that have changed.
#[derive(Debug, Default)]
pub struct PolicyPlanner {
    /// A key stays until both sides agree, so a step that has failed or was left out is planned again. `None` stands for all keys.
    unsettled: Option<Keys>,
}

impl PolicyPlanner {
    /// Makes the next plan compare all entries. Call this whenever the observed tables have changed by anything but the steps of a plan.
    pub fn compare_all(&mut self) {
        self.unsettled = None;
    }

    /// The steps that make the `observed` tables the desired ones, in the order of [`plan_policies`].
    pub fn plan(
        &mut self,
        desired: &mut DesiredPolicies,
        observed: &PolicyTables,
        complete: bool,
        is_spared: impl Fn(Vni, IpAddr) -> bool,
    ) -> Vec<PolicyAction> {
        let changes = desired.take_changes();
        let desired = desired.tables();
        let mut keys = Keys { small_tables: true, ..Keys::default() };
        if let Some((old, new)) = self.unsettled.take().zip(changes) {
            let rules = old.rules.union(&new.rules).copied();
            keys.rules = rules.filter(|key| desired.rules.get(key) != observed.rules.get(key)).collect();
            let security_identities = old.security_identities.union(&new.security_identities).copied();
            keys.security_identities = security_identities
                .filter(|key| desired.security_identities.get(key) != observed.security_identities.get(key))
                .collect();
            let guards = old.guards.union(&new.guards).copied();
            keys.guards = guards.filter(|key| desired.guards.get(key) != observed.guards.get(key)).collect();
        } else {
            keys.guards = differences(&desired.guards, &observed.guards);
            keys.rules = differences(&desired.rules, &observed.rules);
            keys.security_identities =
                differences(&desired.security_identities, &observed.security_identities);
        }
        let steps = desired.steps(observed, Some(self.unsettled.insert(keys)));
        select(steps, desired, observed, complete, is_spared)
    }
}

/// Returns the steps from the observed tables to the desired ones.
///
/// Rules and security identities come before the guards that refer to them, and go after them. So each container has at any time
/// either its former rules or its new ones. If a step fails, the caller must skip the others but the last, which has the
/// connections judged again.
///
/// Until the facts are `complete`, the security identities of other nodes' endpoints are missing. So a guard stays in its epoch
/// meanwhile, and nothing that it may refer to goes. An address that `is_spared` keeps its security identity, as it keeps its
/// entries in the other tables.
pub fn plan_policies(
    desired: &PolicyTables,
    observed: &PolicyTables,
    complete: bool,
    is_spared: impl Fn(Vni, IpAddr) -> bool,
) -> Vec<PolicyAction> {
    select(desired.steps(observed, None), desired, observed, complete, is_spared)
}

/// Returns those of the steps that may be taken now.
fn select(
    Steps { mut puts, mut deletes }: Steps<PolicyAction>,
    desired: &PolicyTables,
    observed: &PolicyTables,
    complete: bool,
    is_spared: impl Fn(Vni, IpAddr) -> bool,
) -> Vec<PolicyAction> {
    puts.retain(|step| match step {
        PolicyAction::PutGuard(device, new) if !complete => {
            observed.guards.get(device).is_none_or(|old| old.epoch == new.epoch || old.modes == [None; 2])
        }
        _ => true,
    });
    let present =
        LazyCell::new(|| BTreeSet::from_iter(desired.guards.values().map(|it| (it.epoch, it.policy_set))));
    let epoch = desired.guards.values().next().map(|guard| guard.epoch);
    let mut spared = BTreeSet::new();
    deletes.retain(|step| match step {
        PolicyAction::DeleteGuard(_) | PolicyAction::DeleteLimit(_) => true,
        _ if !complete => false,
        PolicyAction::DeleteSecurityIdentity(of, Some(vni), prefix)
            if Some(*of) == epoch && is_spared(*vni, prefix.addr()) =>
        {
            spared.extend(
                observed
                    .security_identities
                    .get(&(*of, Some(*vni), *prefix))
                    .map(|security_identity| security_identity.id),
            );
            false
        }
        PolicyAction::DeleteRule(rule) => {
            !(spared.contains(&rule.peer)
                && epoch.is_some_and(|epoch| present.contains(&(epoch, rule.policy_set))))
        }
        _ => true,
    });
    let has_changed = !puts.is_empty() || !deletes.is_empty() || desired.is_on != observed.is_on;
    puts.into_iter().chain(deletes).chain(has_changed.then_some(PolicyAction::Judge(desired.is_on))).collect()
}
