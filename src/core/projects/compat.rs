//! An `overlayctl` up to 0.3.0 stops and starts services without a trace in the record or the footprints. The cluster sees only
//! that it takes the project's lock.

use overlay_api::LockRequest;
use overlay_api::model::NodeId;

use super::Lifetime;
use super::busy::lock_name;
use crate::cluster::intent::{Intent, NodeChange};
pub use crate::cluster::projects::compat::*;

/// How those releases begin the name of a lock's holder. Later ones must not. Agents of 0.3.0 would refuse a new field.
const FORMER_HOLDER: &str = "process ";

/// The change that a manager makes after it has granted such a client's request: the record no longer claims to know which
/// services are stopped. One copy is enough, since the newest counts.
pub fn after_former_client(intent: &Intent, request: &LockRequest) -> Option<(NodeId, NodeChange)> {
    if !request.holder.starts_with(FORMER_HOLDER) {
        return None;
    }
    let projects = intent.projects();
    let records = projects.records();
    let (project, known) = records.iter().find(|(project, _)| lock_name(project) == request.name)?;
    let mut record = known.clone();
    for service in record.services.values_mut() {
        if matches!(service.lifetime, Lifetime::Permanent | Lifetime::MayFinish) {
            (service.stopped, service.may_be_stopped) = (false, true);
        }
    }
    if record == *known {
        return None;
    }
    projects.store(project, record, None).into_iter().next().map(|(node, update)| (node, update.into()))
}
