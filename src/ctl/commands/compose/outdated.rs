//! Reads the marks by which all nodes know the outdated containers of a host that a deployment could not reach.

use overlay_deploy::compose::{self, ComposeContainer, SurveyedHost};

use super::hosts::Host;
use crate::error::Error;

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
