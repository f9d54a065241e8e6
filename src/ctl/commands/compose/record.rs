//! Keeps the project's record, by which the nodes know what should run.

use overlay_api::{NodeUpdate, routes};
use overlay_core::projects::ProjectRecord;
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
    let mut record = ProjectRecord::read(project, &nodes);
    change(&mut record);
    for (node, change) in record.store(project, &Vec::from_iter(&nodes), None) {
        let update =
            NodeUpdate { availability: None, labels_rm: change.labels_rm, labels_add: change.labels_add };
        manager.call(routes::UPDATE_NODE.request(&node.to_string(), &update))?;
    }
    Ok(())
}
