//! Keeps the project's record, by which the nodes know what should run.

use overlay_core::projects::{ProjectChange, ProjectRecord};

use super::hosts::Host;
use crate::error::Error;

/// Changes the record, and lets it follow the footprints. The caller has the project's lock.
pub(super) fn update(
    manager: &Host,
    project: &str,
    change: impl FnOnce(&mut ProjectRecord),
) -> Result<(), Error> {
    let members = manager.members()?;
    let projects = members.projects();
    projects.damage(project).map_or(Ok(()), |damage| Err(Error::Step(damage)))?;
    let mut record = projects.record(project);
    change(&mut record);
    manager.change_table(project, ProjectChange::Record(record.into())).map(drop)
}
