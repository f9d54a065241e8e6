//! Keeps the project's record, by which the nodes know what should run.

use overlay_api::model::Level;
use overlay_api::routes;
use overlay_core::projects::{ProjectRecord, Projects};
use overlay_deploy::compose::node_of;

use super::hosts::Host;
use crate::error::Error;

/// Changes the record, and lets it follow the footprints. The caller has the project's lock.
pub(super) fn update(
    manager: &Host,
    project: &str,
    change: impl FnOnce(&mut ProjectRecord),
) -> Result<(), Error> {
    let nodes = Vec::from_iter(manager.call(routes::LIST_NODE_DETAILS.request())?.into_iter().map(node_of));
    let projects = Projects::from_labels(&nodes);
    projects.damage(project).map_or(Ok(()), |damage| Err(Error::Step(damage)))?;
    let mut record = projects.record(project);
    change(&mut record);
    let has_global = record.services.values().any(|service| service.is_global);
    if has_global && manager.call(routes::STATUS.request())?.level < Some(Level::SEVENTH) {
        record.services.values_mut().for_each(|service| service.is_global = false);
    }
    for (node, update) in projects.store(project, record, None) {
        manager.call(routes::UPDATE_NODE.request(&node.to_string(), &update))?;
    }
    Ok(())
}
