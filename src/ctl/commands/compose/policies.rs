//! Puts a project's policies into the cluster, and takes them out.

use std::time::Duration;

use overlay_api::model::{Name, Policy};
use overlay_api::{Apply, PolicyRow, routes};
use overlay_core::services::manifest;
use overlay_deploy::compose::{POLICIES_KEY, PROJECT_LABEL, PolicyPlan};

use super::hosts::Host;
use super::steps::Reporter;
use crate::commands::wait::confirm_latest;
use crate::error::Error;
use crate::list::unless_gone;

/// How long all nodes may take to enforce a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// All policies of the cluster. An older agent has none.
pub(super) fn all(manager: &Host) -> Result<Vec<PolicyRow>, Error> {
    Ok(unless_gone(manager.call(routes::LIST_POLICIES.request()))?.unwrap_or_default())
}

/// Checks that the managers will accept the policies, before anything changes.
pub(super) fn check(manager: &Host, plan: &PolicyPlan) -> Result<(), Error> {
    if plan.before.is_empty() { Ok(()) } else { send(manager, &plan.before, true) }
}

/// Creates or changes policies, all at once, and waits until all nodes enforce them.
pub(super) fn apply(manager: &Host, policies: &[Policy], reporter: &Reporter) -> Result<(), Error> {
    if policies.is_empty() {
        return Ok(());
    }
    policies.iter().for_each(|it| reporter.say("cluster", format!("applying the policy {}", it.name)));
    send(manager, policies, false)?;
    await_nodes(manager)
}

/// Takes away what only the old containers have needed, and warns of the selectors that match none of the new ones.
pub(super) fn finish(
    manager: &Host,
    project: &str,
    plan: &PolicyPlan,
    reporter: &Reporter,
) -> Result<(), Error> {
    apply(manager, &plan.after, reporter)?;
    if !plan.removed.is_empty() {
        plan.removed.iter().try_for_each(|name| remove(manager, name, reporter))?;
        await_nodes(manager)?;
    }
    own(manager, project)?.iter().flat_map(|row| &row.warnings).for_each(|warning| reporter.warn(warning));
    Ok(())
}

/// The policies of a project.
pub(super) fn own(manager: &Host, project: &str) -> Result<Vec<PolicyRow>, Error> {
    let is_own = |row: &PolicyRow| row.policy.labels.get(PROJECT_LABEL).is_some_and(|it| it == project);
    Ok(all(manager)?.into_iter().filter(is_own).collect())
}

pub(super) fn remove(manager: &Host, name: &Name, reporter: &Reporter) -> Result<(), Error> {
    unless_gone(manager.call(routes::REMOVE_POLICY.request(name.as_str())))?;
    reporter.say("cluster", format!("removed the policy {name}"));
    Ok(())
}

/// The answer's warnings are left out: selectors match nothing before their containers start.
fn send(manager: &Host, policies: &[Policy], dry_run: bool) -> Result<(), Error> {
    let (file, content) = (POLICIES_KEY.to_owned(), manifest::of_policies(policies));
    manager.call(routes::APPLY.request(&Apply { file, content, name: None, prune: false, dry_run })).map(drop)
}

fn await_nodes(manager: &Host) -> Result<(), Error> {
    confirm_latest(manager.agent(), CONFIRM_TIMEOUT, &mut std::io::sink())
}
