//! Keeps the marks by which all nodes know the outdated containers of a host that a deployment could not reach.

use std::io;
use std::time::Duration;

use overlay_core::projects::HostChange;
use overlay_deploy::compose::{self, ComposeContainer, SurveyedHost};

use super::hosts::Host;
use crate::commands::wait::confirm;
use crate::error::Error;

/// How long all nodes may take to know a mark.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a container of `host` is of an earlier release.
pub(super) fn is_outdated(
    host: &Host,
    hosts: &[SurveyedHost],
    project: &str,
    container: &ComposeContainer,
) -> Result<bool, Error> {
    let has_it =
        |it: &&SurveyedHost| it.name() == host.name && it.containers().iter().any(|it| it.id == container.id);
    let surveyed = hosts.iter().find(has_it);
    let Some(surveyed) = surveyed.filter(|surveyed| compose::is_marked(surveyed, project, container)) else {
        return Ok(false);
    };
    let image = host.image(&container.image)?;
    let architecture = image.as_ref().map_or("", |image| image.architecture());
    Ok(compose::is_outdated(surveyed, project, container, architecture)
        && !compose::is_deployed_elsewhere(hosts, project, container))
}

/// Changes the marks of the hosts at these places of `hosts`, and waits until all nodes know them.
pub(super) fn apply(
    manager: &Host,
    project: &str,
    hosts: &[SurveyedHost],
    changes: Vec<(usize, HostChange)>,
) -> Result<(), Error> {
    let mut last = None;
    for (host, change) in changes {
        last = Some(manager.change_project(project, &hosts[host], vec![change])?);
    }
    last.map_or(Ok(()), |version| confirm(manager.agent(), version, CONFIRM_TIMEOUT, &mut io::sink()))
}
