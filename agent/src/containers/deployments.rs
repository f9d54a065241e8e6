//! What a node answers for clients that replace containers: which endpoints it knows, and who has a lock.

use std::time::Instant;

use anyhow::{Context as _, Result};
use overlay_api::{EndpointsConfirm, LockRequest};
use overlay_core::containers::locks::Locks;
use parking_lot::Mutex;

use crate::node::state::{AgentState, STARTING};

/// Whether this node knows all endpoints of the request.
pub(crate) fn knows_endpoints(state: &AgentState, request: &EndpointsConfirm) -> Result<bool> {
    let member = state.member.as_ref().context(STARTING)?;
    let intent = member.intent();
    let snapshot = member.snapshot();
    let known = snapshot.view.endpoints_with(member.node, &state.attachments).filter(|(node, endpoint)| {
        let serves = || {
            // One with the weight 0 is ready, although it gets no clients.
            let service = intent.service_of(endpoint);
            endpoint.is_healthy()
                && service.is_none_or(|service| intent.is_active(service, endpoint.id, *node))
        };
        // Docker tells the names of a container after its start.
        let has_names = || !endpoint.is_joined_by_docker() || endpoint.dns_names().next().is_some();
        request.endpoints.contains(&endpoint.id) && has_names() && (!request.serving || serves())
    });
    Ok(known.count() == request.endpoints.len())
}

/// The locks of Compose projects that this node keeps, with their clock.
pub(crate) struct ProjectLocks {
    locks: Mutex<Locks>,
    start: Instant,
}

impl ProjectLocks {
    pub(crate) fn new() -> Self {
        Self { locks: Mutex::default(), start: Instant::now() }
    }

    /// Carries out a request, or returns the holder that is in the way.
    pub(crate) fn change(&self, request: &LockRequest) -> Option<String> {
        self.locks.lock().change(request, self.start.elapsed())
    }
}
