//! How every node answers a manager that recovers the cluster, or that has a new address. The node's intent may not know
//! that manager yet, so a manager's certificate is enough. Only the cluster's CA signs one.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use overlay_core::cluster::intent::{Intent, Leftovers, Revision};
use tokio::time::timeout;

use crate::follower::IntentLog;
use crate::limits::rates::{RateLimits, RejectReason};
use crate::managers::ManagerRole;
use crate::peers::access::Requester;
use crate::peers::body::{HttpError, decode, encode};
use crate::peers::wire::{MAX_QUERY, RECALL, REPLICA, RecallRequest, ReplicaResponse};

/// How long a node waits for its managers, or for the intent of the one that has called.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Context {
    log: Arc<dyn IntentLog>,
    role: ManagerRole,
}

/// The routes, which check the certificate themselves.
pub(in crate::managers) fn routes(
    log: Arc<dyn IntentLog>,
    role: ManagerRole,
    limits: Arc<RateLimits>,
) -> Router {
    Router::new()
        .route(REPLICA, post(replica))
        .route(RECALL, post(recall))
        .layer(DefaultBodyLimit::max(MAX_QUERY))
        .route_layer(from_fn_with_state(limits, with_managers_certificate))
        .with_state(Context { log, role })
}

async fn with_managers_certificate(
    State(limits): State<Arc<RateLimits>>,
    Extension(requester): Extension<Requester>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    if !requester.certificate.as_ref().is_some_and(|certificate| certificate.manager) {
        return Err(requester.reject(
            &limits,
            RejectReason::NotManager,
            "only managers may do this".to_owned(),
        ));
    }
    Ok(next.run(request).await)
}

async fn replica(State(Context { log, .. }): State<Context>) -> Result<Response, HttpError> {
    let has_managers = matches!(timeout(TIMEOUT, log.read()).await, Ok(Ok(_)));
    let intent = Intent::clone(&log.watch().borrow());
    encode(&ReplicaResponse { intent, has_managers })
}

async fn recall(
    State(Context { log, role }): State<Context>,
    Extension(requester): Extension<Requester>,
    body: Bytes,
) -> Result<Response, HttpError> {
    let RecallRequest { manager, epoch } = decode(&body)?;
    let (caller, mut intents) = (requester.node().unwrap_or_default(), log.watch());
    let follows = |intent: &Arc<Intent>| {
        let own = Revision::of(intent).epoch;
        own > epoch
            || own == epoch && intent.nodes.get(&caller).is_some_and(|node| node.api_addr() == manager)
    };
    let (intent, link) = (Arc::clone(&intents.borrow()), log.status().borrow().clone());
    if !follows(&intent) {
        if intent.is_manager(caller) {
            role.note_address(caller, manager);
        }
        // A node that has managers does not leave them for a stranger.
        if intent.is_manager(caller) || !link.reachable || link.majority.is_lost() {
            log.recall(manager);
        }
    }
    let follows = matches!(timeout(TIMEOUT, intents.wait_for(follows)).await, Ok(Ok(_)));
    encode(&follows.then(|| Leftovers::clone(&log.leftovers())))
}
