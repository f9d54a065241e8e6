//! Computes the difference between the desired and the observed tables of policies.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::Vni;

use crate::datapath::reconcile::tables::{PolicyAction, PolicyTables, Steps};

/// Returns the steps from the observed tables to the desired ones.
///
/// Rules and classes come before the guards that refer to them, and go after them. So each container has at any time either its former
/// rules or its new ones. If a step fails, the caller must skip the others but the last, which has the connections judged again.
///
/// Until the facts are `complete`, the classes of other nodes' endpoints are missing. So a guard stays in its epoch meanwhile, and
/// nothing that it may refer to goes. An address that `is_spared` keeps its class, as it keeps its place in the other tables.
pub fn plan_policies(
    desired: &PolicyTables,
    observed: &PolicyTables,
    complete: bool,
    is_spared: impl Fn(Vni, IpAddr) -> bool,
) -> Vec<PolicyAction> {
    let Steps { mut puts, mut deletes } = desired.steps(observed, None);
    puts.retain(|step| match step {
        PolicyAction::PutGuard(device, new) if !complete => {
            observed.guards.get(device).is_none_or(|old| old.epoch == new.epoch || old.modes == [None; 2])
        }
        _ => true,
    });
    let present: BTreeSet<_> = desired.guards.values().map(|guard| (guard.epoch, guard.subject)).collect();
    let (epoch, mut spared) = (present.first().map(|(epoch, _)| *epoch), BTreeSet::new());
    deletes.retain(|step| match step {
        PolicyAction::DeleteGuard(_) | PolicyAction::DeleteLimit(_) => true,
        _ if !complete => false,
        PolicyAction::DeleteClass(of, Some(vni), prefix)
            if Some(*of) == epoch && is_spared(*vni, prefix.addr()) =>
        {
            spared.extend(observed.classes.get(&(*of, Some(*vni), *prefix)).map(|class| class.id));
            false
        }
        PolicyAction::DeleteRule(rule) => {
            !(spared.contains(&rule.peer)
                && epoch.is_some_and(|epoch| present.contains(&(epoch, rule.subject))))
        }
        _ => true,
    });
    let has_changed = !puts.is_empty() || !deletes.is_empty() || desired.is_on != observed.is_on;
    puts.into_iter().chain(deletes).chain(has_changed.then_some(PolicyAction::Judge(desired.is_on))).collect()
}
