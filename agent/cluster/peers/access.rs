//! Who sends a request, and which routes are open to it.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use tokio::sync::watch;
use tokio::time::timeout;

use super::body::HttpError;
use super::wire::{REQUEST_TIMEOUT, UNKNOWN_NODE};
use crate::identity::NodeCertificate;
use crate::limits::rates::{RateLimits, RejectReason};

/// The sender of a request. The server adds it to every request as an extension.
#[derive(Clone)]
pub struct Requester {
    /// The client's certificate, if it presented one. TLS has verified it.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
    /// The client's address.
    pub(crate) addr: IpAddr,
}

impl Requester {
    /// The node that its certificate names.
    pub fn node(&self) -> Option<NodeId> {
        self.certificate.as_ref().map(|certificate| certificate.node)
    }

    /// Logs that the request is rejected, and returns the response.
    pub(crate) fn reject(&self, limits: &RateLimits, reason: RejectReason, cause: String) -> HttpError {
        limits.log_rejection(reason, self.addr, &cause);
        (if reason == RejectReason::NotMember { UNKNOWN_NODE } else { StatusCode::FORBIDDEN }, cause)
    }
}

/// The routes that a server serves.
pub(crate) struct Routes {
    /// Open to everybody, also to clients without a certificate.
    pub(crate) public: Router,
    /// Open to members of the cluster only.
    pub(crate) members: Router,
}

impl Routes {
    /// One router of all routes, with the checks that every request has to pass.
    pub(super) fn with_checks(self, intent: watch::Receiver<Arc<Intent>>, limits: Arc<RateLimits>) -> Router {
        let not_found = || async { StatusCode::NOT_FOUND };
        let membership = MembershipCheck { intent, limits: Arc::clone(&limits) };
        let members = self.members.fallback(not_found).layer(from_fn_with_state(membership, members_only));
        self.public.merge(members).layer(from_fn_with_state(limits, with_timeout))
    }
}

/// Limits the time to read and process a request. A response that is streamed afterwards has no limit.
async fn with_timeout(
    State(limits): State<Arc<RateLimits>>,
    Extension(requester): Extension<Requester>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    let response = match timeout(REQUEST_TIMEOUT, next.run(request)).await {
        Ok(response) => response,
        Err(_) => (StatusCode::REQUEST_TIMEOUT, "the request took too long").into_response(),
    };
    if let Some(reason) = RejectReason::from_status(response.status()) {
        limits.log_rejection(reason, requester.addr, &format!("{path}: {}", response.status()));
    }
    response
}

#[derive(Clone)]
struct MembershipCheck {
    intent: watch::Receiver<Arc<Intent>>,
    limits: Arc<RateLimits>,
}

/// Rejects everybody but members, before any byte of the body is read.
async fn members_only(
    State(MembershipCheck { intent, limits }): State<MembershipCheck>,
    Extension(requester): Extension<Requester>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let Some(node) = requester.node() else {
        let cause = "only members may do this, and no certificate was shown".to_owned();
        return Err(requester.reject(&limits, RejectReason::NoCertificate, cause));
    };
    let is_member = intent.borrow().nodes.contains_key(&node);
    if !is_member {
        let cause = format!("node {node} is not a member of this cluster");
        return Err(requester.reject(&limits, RejectReason::NotMember, cause));
    }
    Ok(next.run(request).await)
}
