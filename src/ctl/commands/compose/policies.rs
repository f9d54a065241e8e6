//! Puts a project's policies into the cluster, and takes them out.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use overlay_api::model::{Name, Policy};
use overlay_api::{PendingNode, PolicyEdits, PolicyRow, routes};
use overlay_deploy::compose::{PROJECT_LABEL, PolicyPlan};

use super::clients::CONFIRM_TIMEOUT;
use super::hosts::Host;
use crate::commands::policy::impact;
use crate::commands::wait::confirm_latest;
use crate::error::Error;
use crate::output::warn;
use crate::steps::Reporter;

/// All policies of the cluster.
pub(super) fn all(manager: &Host) -> Result<Vec<PolicyRow>, Error> {
    manager.call(routes::LIST_POLICIES.request())
}

/// Checks that the managers will accept the policies, before anything changes.
pub(super) fn check(manager: &Host, plan: &PolicyPlan) -> Result<(), Error> {
    if plan.before.is_empty() { Ok(()) } else { send(manager, &plan.before, &[], true).map(drop) }
}

/// Prints what these plans do to connections, if they change a policy. The later plans prevail.
pub(super) fn preview<'a>(
    manager: &Host,
    plans: impl IntoIterator<Item = &'a PolicyPlan>,
    is_dry_run: bool,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut outcome = BTreeMap::new();
    for plan in plans {
        outcome.extend(plan.before.iter().chain(&plan.after).map(|policy| (&policy.name, Some(policy))));
        outcome.extend(plan.removed.iter().map(|name| (name, None)));
    }
    if outcome.is_empty() {
        return Ok(());
    }
    let mut edits = PolicyEdits::default();
    edits.dry_run = true;
    for (name, policy) in outcome {
        match policy {
            Some(policy) => edits.put.push(policy.clone()),
            None => edits.remove.push(name.clone()),
        }
    }
    match manager.call(routes::EDIT_POLICIES.request(&edits)) {
        Ok(edited) => edited
            .impact
            .map_or(Ok(()), |mut it| impact::show(manager.agent(), &mut it, is_dry_run, progress)),
        Err(error) => warn(&[format!("it is unknown what the change of policies does: {error}")], progress),
    }
}

/// Changes and removes policies as [`change`] does, and waits until all nodes enforce that.
pub(super) fn apply(
    manager: &Host,
    put: &[Policy],
    remove: &[Name],
    reporter: &Reporter,
) -> Result<(), Error> {
    if change(manager, put, remove, reporter)? {
        confirm_latest(manager.agent(), CONFIRM_TIMEOUT, &mut std::io::sink())?;
    }
    Ok(())
}

/// Takes away what only the old containers have needed, and warns of the selectors that match none of the new ones.
pub(super) fn finish(
    manager: &Host,
    project: &str,
    plan: &PolicyPlan,
    reporter: &Reporter,
) -> Result<(), Error> {
    apply(manager, &plan.after, &plan.removed, reporter)?;
    let warnings = BTreeSet::from_iter(own(manager, project)?.into_iter().flat_map(|row| row.warnings));
    warnings.iter().for_each(|warning| reporter.warn(warning));
    Ok(())
}

/// The policies of a project.
pub(super) fn own(manager: &Host, project: &str) -> Result<Vec<PolicyRow>, Error> {
    let is_own = |row: &PolicyRow| row.policy.labels.get(PROJECT_LABEL).is_some_and(|it| it == project);
    Ok(all(manager)?.into_iter().filter(is_own).collect())
}

/// Changes and removes policies in one step. Otherwise a policy without rules would close what the removed ones have opened.
/// Returns whether there was anything to do.
pub(super) fn change(
    manager: &Host,
    put: &[Policy],
    remove: &[Name],
    reporter: &Reporter,
) -> Result<bool, Error> {
    if put.is_empty() && remove.is_empty() {
        return Ok(false);
    }
    put.iter().for_each(|it| reporter.say("cluster", format!("applying the policy {}", it.name)));
    let pending = send(manager, put, remove, false)?;
    remove.iter().for_each(|name| reporter.say("cluster", format!("removed the policy {name}")));
    PendingNode::warnings(&pending).into_iter().for_each(|warning| reporter.warn(warning));
    Ok(true)
}

/// Sends a change of policies, and returns the nodes that may lack it. Other warnings are left out: selectors match nothing before
/// their containers start.
fn send(manager: &Host, put: &[Policy], remove: &[Name], dry_run: bool) -> Result<Vec<PendingNode>, Error> {
    let mut edits = PolicyEdits::default();
    edits.put = put.to_vec();
    edits.remove = remove.to_vec();
    edits.dry_run = dry_run;
    edits.without_impact = true;
    let edited = manager.call(routes::EDIT_POLICIES.request(&edits))?;
    Ok(edited.policies.into_iter().next().map(|row| row.pending_nodes).unwrap_or_default())
}
