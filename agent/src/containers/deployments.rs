//! What a node answers for clients that replace containers: which endpoints it knows, and who has a lock.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use anyhow::{Context as _, Result};
use axum::Router;
use overlay_api::{EndpointsConfirm, LockRequest};
use overlay_core::containers::compose::Locks;
use parking_lot::Mutex;

use crate::datapath::events::Events;
use crate::datapath::events::question::{Asker, Question, route};

pub(crate) fn routes(events: &Arc<Events>) -> Router {
    route::<EndpointsConfirm>(events).merge(route::<LockRequest>(events))
}

impl Question for EndpointsConfirm {
    const PATH: &str = "/v1/knows-endpoints";
    const PRIVILEGE: Option<&str> = None;
    type Answer = bool;

    async fn answer(self, events: &Arc<Events>, _: Asker) -> Result<bool> {
        let state = events.state()?;
        let member = state.member.as_ref().context("its agent is starting")?;
        let (intent, snapshot) = (member.intent(), member.snapshot());
        let known =
            snapshot.view.endpoints_with(member.node, &state.attachments).filter(|(node, endpoint)| {
                let service = || intent.service_named(&endpoint.service.as_ref()?.service);
                let serves = || {
                    endpoint.is_healthy()
                        && service().is_none_or(|it| intent.is_active(it, endpoint.id, *node))
                };
                // Docker tells the names of a container after its start.
                let has_names = || !endpoint.is_joined_by_docker() || endpoint.dns_names().next().is_some();
                self.endpoints.contains(&endpoint.id) && has_names() && (!self.serving || serves())
            });
        Ok(known.count() == self.endpoints.len())
    }
}

impl Question for LockRequest {
    const PATH: &str = "/v1/lock";
    const PRIVILEGE: Option<&str> = Some("take a lock");
    type Answer = Option<String>;

    async fn answer(self, _: &Arc<Events>, _: Asker) -> Result<Option<String>> {
        static LOCKS: Mutex<Locks> = Mutex::new(Locks::new());
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Ok(LOCKS.lock().change(&self, START.elapsed()))
    }
}
