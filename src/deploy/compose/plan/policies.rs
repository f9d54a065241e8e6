//! Brings a project's policies into the cluster in two steps. Before any container starts, the new ones hold, so it is closed from its
//! first packet. What the file no longer allows goes in the end, when no old container needs it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Direction, Name, Policy, SelectorKey};

use super::Planner;
use crate::compose::project::is_confined;
use crate::compose::{ComposeError, PROJECT_LABEL};
use overlay_core::services::manifest::{OWNER, policy_differences};

/// The changes of a project's policies.
#[derive(Debug, Clone, Default)]
pub struct PolicyPlan {
    /// The policies to create or to change before any container starts.
    pub before: Vec<Policy>,
    /// The policies that lose rules once all containers are as the file says.
    pub after: Vec<Policy>,
    /// The policies that go then.
    pub removed: Vec<Name>,
    /// What happens, for people: a line for each policy, and indented ones for its settings.
    pub lines: Vec<String>,
}

impl PolicyPlan {
    /// Whether any policy changes.
    pub fn has_changes(&self) -> bool {
        !self.before.is_empty() || self.takes_away()
    }

    /// Whether anything is left for the end.
    pub fn takes_away(&self) -> bool {
        !self.after.is_empty() || !self.removed.is_empty()
    }

    fn describe(&mut self, present: Option<&Policy>, wanted: &Policy) {
        let differences = policy_differences(present, wanted);
        let verb = if present.is_some() { "changes" } else { "is created" };
        self.lines.extend((!differences.is_empty()).then(|| format!("The policy {} {verb}:", wanted.name)));
        for it in
            differences.iter().filter(|it| it.key != format!("labels.{PROJECT_LABEL}") || present.is_some())
        {
            let signed = [('-', &it.from), ('+', &it.to)].into_iter();
            self.lines.extend(
                signed.filter_map(|(sign, value)| Some(format!("  {sign} {}: {}", it.key, value.as_ref()?))),
            );
        }
    }
}

impl Planner<'_> {
    pub(super) fn policies(self, notes: &mut Vec<String>) -> Result<PolicyPlan, ComposeError> {
        let is_whole = self.selected().count() == self.project.services.len();
        let mut plan = PolicyPlan::default();
        let mut outdated = Vec::new();
        let stored = BTreeMap::from_iter(self.cluster.policies.iter().map(|it| (&it.name, it)));
        for (keys, wanted) in &self.project.policies {
            self.check_subject(keys, wanted)?;
            let present = stored.get(&wanted.name).copied();
            let mut wanted = wanted.clone();
            if let Some(present) = present {
                self.check_takeover(keys, present)?;
                // Applying keeps this label.
                if let Some(owner) = present.labels.get(OWNER) {
                    wanted.labels.entry(OWNER.to_owned()).or_insert_with(|| owner.clone());
                }
            }
            let meanwhile =
                present.map_or_else(|| wanted.clone(), |present| with_former_rules(&wanted, present));
            let loses_rules = meanwhile != wanted;
            plan.describe(present, if is_whole { &wanted } else { &meanwhile });
            if !policy_differences(present, &meanwhile).is_empty() {
                plan.before.push(meanwhile);
            }
            match (loses_rules, is_whole) {
                (true, true) => plan.after.push(wanted),
                (true, false) => outdated.push(wanted.name),
                (false, _) => {}
            }
        }
        let is_own = |it: &&Policy| it.labels.get(PROJECT_LABEL) == Some(&self.project.name);
        let wanted = BTreeSet::from_iter(self.project.policies.values().map(|it| &it.name));
        for policy in self.cluster.policies.iter().filter(is_own).filter(|it| !wanted.contains(&it.name)) {
            let name = policy.name.clone();
            if !is_whole {
                outdated.push(name);
            } else if let Some(orphan) = self.orphan_under(policy) {
                notes.push(format!(
                    "the file no longer has the policy {name}, which stays as long as {orphan} does"
                ));
            } else {
                plan.lines.push(format!("The policy {name} is removed, because the file no longer has it."));
                plan.removed.push(name);
            }
        }
        notes.extend(outdated.iter().map(|name| {
            format!("what the file no longer has of the policy {name} stays until all services are deployed")
        }));
        Ok(plan)
    }

    /// Refuses a policy for a service that the file does not have, because it would protect nothing.
    fn check_subject(self, keys: &[String], policy: &Policy) -> Result<(), ComposeError> {
        let is_of_cluster =
            |name| self.project.services.values().any(|it| it.cluster_service.as_str() == name);
        let names =
            policy.selector.terms().filter(|it| it.key == SelectorKey::Service).flat_map(|it| &it.values);
        let mut unknown =
            names.filter(|it| !self.project.has_in_any_profile(it) && !is_of_cluster(it.as_str()));
        let Some(name) = unknown.next().filter(|_| !self.options.is_rollback) else { return Ok(()) };
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        let cause = format!("for: the file has no service {name}");
        Err(ComposeError::of_policy(&keys, cause, "correct the name, or remove the policy"))
    }

    /// Checks that the project may take over a policy: one only for its own containers, such as one that has learned its rules.
    fn check_takeover(self, keys: &[String], present: &Policy) -> Result<(), ComposeError> {
        if is_confined(&present.selector, &self.project.name)
            || present.labels.get(PROJECT_LABEL) == Some(&self.project.name)
        {
            return Ok(());
        }
        Err(ComposeError::of_policy(
            &Vec::from_iter(keys.iter().map(String::as_str)),
            format!("the cluster has a policy {} for other containers: {}", present.name, present.selector),
            "choose another name",
        ))
    }

    /// A service that this run does not know, whose containers stay, and which the policy may select.
    fn orphan_under(self, policy: &Policy) -> Option<String> {
        let services = self.cluster.hosts.iter().flat_map(|host| host.services());
        let mut orphans = services
            .filter(|it| !self.project.services.contains_key(*it) && !self.options.removed.contains(*it));
        let named =
            || policy.selector.terms().filter(|it| it.key == SelectorKey::Service && !it.values.is_empty());
        orphans
            .find(|orphan| named().all(|it| it.values.contains(*orphan) != it.is_negated))
            .map(str::to_owned)
    }
}

/// The wanted policy, which still allows what the present one does. Rules that were for other containers, or only on trial, do not
/// count.
fn with_former_rules(wanted: &Policy, present: &Policy) -> Policy {
    let mut policy = wanted.clone();
    if (&wanted.selector, wanted.mode) == (&present.selector, present.mode) {
        for direction in [Direction::In, Direction::Out] {
            if let Some((rules, former)) = policy.rules_mut(direction).as_mut().zip(present.rules(direction))
            {
                let kept = BTreeSet::from_iter(rules.iter());
                let lost = Vec::from_iter(former.iter().filter(|it| !kept.contains(it)).cloned());
                rules.extend(lost);
            }
        }
    }
    policy
}
