//! Tells the nodes what their spares are for.

use std::io;
use std::time::Duration;

use overlay_core::projects::HostChange;
use overlay_core::spares::Assignment;
use overlay_deploy::compose::SurveyedHost;

use super::hosts::Host;
use crate::commands::wait::confirm;
use crate::error::Error;

/// How long all nodes may take to know an assignment.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives a node an assignment for a service, or takes it away. The node need not answer.
pub(super) fn assign(
    manager: &Host,
    project: &str,
    host: &SurveyedHost,
    service: &str,
    assignment: Option<Assignment>,
) -> Result<(), Error> {
    let version =
        manager.change_project(project, host, vec![HostChange::Spare(service.to_owned(), assignment)])?;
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
        for (service, former) in host.project(project).spares {
            let changed = change(&service, former.clone());
            if changed != Some(former) {
                assign(manager, project, host, &service, changed)?;
            }
        }
    }
    Ok(())
}
