//! Tells the nodes what their spares are for.

use std::io;
use std::time::Duration;

use overlay_api::{NodeUpdate, routes};
use overlay_core::spares::Assignment;
use overlay_deploy::compose::SurveyedHost;

use super::hosts::Host;
use crate::commands::wait::confirm;
use crate::error::Error;

/// How long all nodes may take to know an assignment.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives a node an assignment for `PROJECT/SERVICE`, or takes it away. The node need not answer.
pub(super) fn assign(
    manager: &Host,
    host: &SurveyedHost,
    service: &str,
    assignment: Option<&Assignment>,
) -> Result<(), Error> {
    let key = Assignment::key(service);
    let mut update = NodeUpdate::default();
    match assignment {
        Some(assignment) => drop(update.labels_add.insert(key, assignment.label())),
        None => update.labels_rm.push(key),
    }
    let version = manager.call(routes::UPDATE_NODE.request(&host.node.id.to_string(), &update))?;
    confirm(manager.agent(), version, CONFIRM_TIMEOUT, &mut io::sink())
}

/// Changes the assignments of a project on all nodes. `change` gets each with the name of its service.
pub(super) fn reassign(
    manager: &Host,
    project: &str,
    hosts: &[SurveyedHost],
    change: impl Fn(&str, Assignment) -> Option<Assignment>,
) -> Result<(), Error> {
    for host in hosts {
        for (service, former) in Assignment::all(&host.node.labels) {
            let Some((_, name)) = service.split_once('/').filter(|(owner, _)| *owner == project) else {
                continue;
            };
            let changed = change(name, former.clone());
            if changed != Some(former) {
                assign(manager, host, &service, changed.as_ref())?;
            }
        }
    }
    Ok(())
}
