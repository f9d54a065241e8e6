//! Creates, changes and removes policies.

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Name, Policy};
use overlay_api::{ApiError, DirectedRule, ErrorCode, PolicyChange};
use serde::{Deserialize, Serialize};

use super::{Intent, IntentError, PolicyError, SharedMap};

/// How many policies a cluster has at most.
pub const MAX_POLICIES: usize = 2000;
/// How many rules they have together at most.
pub const MAX_RULES: usize = 20_000;

/// The arguments of [`super::Command::Policy`]. One that arrives twice changes nothing the second time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyCommand {
    /// Creates a policy, unless it exists exactly like this.
    Create(Policy),
    /// Changes a policy.
    Update(Name, PolicyChange),
    /// Removes a policy, if it exists.
    Remove(Name),
}

impl PolicyCommand {
    /// Whether an intent is as the command leaves it.
    pub fn is_fulfilled(&self, intent: &Intent) -> bool {
        match self {
            Self::Create(policy) => intent.policies.get(&policy.name) == Some(policy),
            Self::Update(name, change) => {
                intent.policies.get(name).is_some_and(|it| Self::changed(it.clone(), change) == *it)
            }
            Self::Remove(name) => !intent.policies.contains_key(name),
        }
    }

    /// A policy after a change.
    pub fn changed(mut policy: Policy, change: &PolicyChange) -> Policy {
        policy.selector = change.selector.clone().unwrap_or(policy.selector);
        policy.mode = change.mode.unwrap_or(policy.mode);
        let removed = BTreeSet::from_iter(change.rules_rm.iter().map(|it| (it.direction, &it.rule)));
        for direction in [Direction::In, Direction::Out] {
            if let Some(rules) = policy.rules_mut(direction) {
                rules.retain(|rule| !removed.contains(&(direction, rule)));
            }
        }
        let mut present =
            BTreeSet::from_iter(policy.all_rules().map(|(direction, rule)| (direction, rule.clone())));
        for DirectedRule { direction, rule, .. } in &change.rules_add {
            if present.insert((*direction, rule.clone())) {
                policy.rules_mut(*direction).get_or_insert_default().push(rule.clone());
            }
        }
        policy
    }

    /// Checks that a policy has the rules that a change removes. Otherwise a typing error would leave open what its user thinks closed.
    ///
    /// # Errors
    /// It lacks one.
    pub fn check_removals(policy: &Policy, change: &PolicyChange) -> Result<(), ApiError> {
        let present = BTreeSet::from_iter(policy.all_rules());
        let is_missing = |it: &&DirectedRule| !present.contains(&(it.direction, &it.rule));
        let Some(DirectedRule { direction, rule, .. }) = change.rules_rm.iter().find(is_missing) else {
            return Ok(());
        };
        let error = ApiError::new(
            ErrorCode::NotFound,
            format!("the policy {} has no rule '{rule}' in `{direction}`", policy.name),
        );
        Err(error.hint(format!("`overlayctl policy inspect {}` shows its rules", policy.name)))
    }
}

impl Intent {
    /// Finds a policy by its name.
    ///
    /// # Errors
    /// [`PolicyError::NoSuchPolicy`].
    pub fn policy(&self, name: &str) -> Result<&Policy, IntentError> {
        let found = name.parse().ok().and_then(|name: Name| self.policies.get(&name));
        found.ok_or_else(|| PolicyError::NoSuchPolicy { name: name.to_owned() }.into())
    }
}

/// Returns whether anything has changed.
pub(super) fn execute(intent: &mut Intent, command: &PolicyCommand) -> Result<bool, IntentError> {
    let policy = match command {
        PolicyCommand::Remove(name) => return Ok(intent.policies.remove(name).is_some()),
        PolicyCommand::Create(policy) if intent.policies.get(&policy.name).is_some_and(|it| it != policy) => {
            return Err(PolicyError::Exists { name: policy.name.clone() }.into());
        }
        PolicyCommand::Create(policy) => policy.clone(),
        PolicyCommand::Update(name, change) => {
            PolicyCommand::changed(intent.policy(name.as_str())?.clone(), change)
        }
    };
    check(&policy)?;
    check_limits(intent.policies.values().filter(|it| it.name != policy.name).chain([&policy]))?;
    Ok(intent.policies.insert(policy.name.clone(), policy.clone()) != Some(policy))
}

/// Creates or replaces policies. Returns the one that is refused, and why.
pub(super) fn put_all(
    all: &mut SharedMap<Name, Policy>,
    policies: &[Policy],
) -> Result<(), (Name, PolicyError)> {
    for policy in policies {
        check(policy).map_err(|error| (policy.name.clone(), error))?;
        all.insert(policy.name.clone(), policy.clone());
    }
    policies
        .last()
        .map_or(Ok(()), |last| check_limits(all.values()).map_err(|error| (last.name.clone(), error)))
}

fn check(policy: &Policy) -> Result<(), PolicyError> {
    policy.check().map_err(|invalid| PolicyError::Invalid { what: invalid.to_string() })
}

fn check_limits<'a>(policies: impl Iterator<Item = &'a Policy>) -> Result<(), PolicyError> {
    match policies.fold((0, 0), |(count, rules), policy| (count + 1, rules + policy.all_rules().count())) {
        (count, _) if count > MAX_POLICIES => Err(PolicyError::TooManyPolicies { max: MAX_POLICIES }),
        (_, rules) if rules > MAX_RULES => Err(PolicyError::TooManyRules { rules, max: MAX_RULES }),
        _ => Ok(()),
    }
}
