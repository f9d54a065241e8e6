//! The policies that differ between two intents, and the request that takes the difference back.

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Name, Policy, PolicyMode, Selector};
use overlay_api::{DirectedRule, PolicyEdits};

use crate::cluster::intent::Intent;
use crate::policies::edits::{EditPlan, is_restrictive};
use crate::policies::identity::Identity;
use crate::policies::selection::DIRECTIONS;

/// A change of policies.
#[derive(Debug)]
pub struct PolicyDifference<'a> {
    /// The intent before it.
    pub before: &'a Intent,
    /// The intent after it.
    pub after: &'a Intent,
    /// The selectors of the containers that get other rules. Policies that learn, and labels, give them none.
    pub scope: BTreeSet<&'a Selector>,
    /// The policies that are created, changed or removed.
    names: BTreeSet<&'a Name>,
}

impl<'a> PolicyDifference<'a> {
    /// Compares the policies. `None` if they are the same.
    pub fn between(before: &'a Intent, after: &'a Intent) -> Option<Self> {
        let all = before.policies.keys().chain(after.policies.keys());
        let names =
            BTreeSet::from_iter(all.filter(|name| before.policies.get(*name) != after.policies.get(*name)));
        let mut scope = BTreeSet::new();
        for name in &names {
            let versions = [before, after].map(|intent| intent.policies.get(*name));
            let [former, new] =
                versions.map(|it| it.map(|it| (&it.selector, it.mode, &it.incoming, &it.outgoing)));
            if former != new {
                scope.extend(
                    versions.into_iter().flatten().filter(|it| is_restrictive(it)).map(|it| &it.selector),
                );
            }
        }
        (!names.is_empty()).then_some(Self { before, after, scope, names })
    }

    /// Whether a container may get other rules.
    pub fn affects(&self, container: &Identity) -> bool {
        self.scope.iter().any(|selector| container.matches(selector) != Some(false))
    }

    /// The request that restores exactly the former policies. It is an update if that can, because people can read it.
    /// `enforced` has the directions that were enforced for one of the containers: an update that opens these may be refused.
    pub(super) fn undo(&self, enforced: &[Direction]) -> PolicyEdits {
        let is_sure = |edits: &PolicyEdits| {
            let audits = edits.change.mode == Some(PolicyMode::Audit);
            !enforced.iter().any(|direction| audits || edits.open.contains(direction))
        };
        let restores = |edits: &PolicyEdits| {
            EditPlan::new(edits, self.after).is_ok_and(|plan| plan.after.policies == self.before.policies)
        };
        self.reverse_update().filter(is_sure).filter(restores).unwrap_or_else(|| {
            let mut edits = PolicyEdits::default();
            for name in self.names.iter().copied() {
                match self.before.policies.get(name) {
                    Some(former) => edits.put.push(former.clone()),
                    None => edits.remove.push(name.clone()),
                }
            }
            edits
        })
    }

    /// Gives all policies that have changed the update that the first one needs.
    fn reverse_update(&self) -> Option<PolicyEdits> {
        let first = *self.names.first()?;
        let former = self.before.policies.get(first)?;
        let new = self.after.policies.get(first)?;
        let mut edits = PolicyEdits::default();
        edits.update = self.names.iter().map(ToString::to_string).collect();
        edits.change.selector = (former.selector != new.selector).then(|| former.selector.clone());
        edits.change.mode = (former.mode != new.mode).then_some(former.mode);
        edits.open.extend(
            DIRECTIONS.into_iter().filter(|way| former.rules(*way).is_none() && new.rules(*way).is_some()),
        );
        edits.change.rules_add = rules_only_in(former, new);
        edits.change.rules_rm = rules_only_in(new, former);
        edits.change.rules_rm.retain(|rule| !edits.open.contains(&rule.direction));
        Some(edits)
    }
}

fn rules_only_in(one: &Policy, other: &Policy) -> Vec<DirectedRule> {
    let others = BTreeSet::from_iter(other.all_rules());
    let only = one.all_rules().filter(|rule| !others.contains(rule));
    only.map(|(direction, rule)| DirectedRule::new(direction, rule.clone())).collect()
}
