//! Keeps responses readable for the `overlayctl` of 0.1.0's build 3b8f79e. Other clients get them unchanged.

use std::fs::File;
use std::io::Read as _;

use axum::body::to_bytes;
use axum::extract::{ConnectInfo, Request};
use axum::http::{Version, header};
use axum::middleware::Next;
use axum::response::Response;
use overlay_api::former::{adapt_services_for_overlayctl, approximate_for_3b8f79e};

use super::audit::Caller;
use super::handler::ErrorResponse;
use crate::error::internal;

/// The maximum size of an `overlayctl`, in bytes.
const MAX_PROGRAM_SIZE: u64 = 128 << 20;
/// A scope of flows that only the `overlayctl` of 3b8f79e knows.
const FORMER_SCOPE: &[u8] = b"egress-return";

/// Wraps the routes that respond with services or flows.
pub(super) async fn adapt(
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    let is_earlier = is_earlier_overlayctl(&request);
    let response = next.run(request).await;
    if !is_earlier || !response.status().is_success() {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(internal)?;
    let mut json = serde_json::from_slice(&body).map_err(internal)?;
    adapt_services_for_overlayctl(&mut json);
    let mut approximate = json.clone();
    approximate_for_3b8f79e(&mut approximate);
    if approximate != json
        && tokio::task::spawn_blocking(move || runs_3b8f79e(&caller)).await.map_err(internal)?
    {
        json = approximate;
    }
    let body = json.to_string();
    head.headers.insert(header::CONTENT_LENGTH, body.len().into());
    Ok(Response::from_parts(head, body.into()))
}

/// The `overlayctl` of 3b8f79e and that of 98b5dfd send the same head, and name no version in it.
fn is_earlier_overlayctl(request: &Request) -> bool {
    request.version() == Version::HTTP_10
        && request.headers().get(header::HOST).is_some_and(|host| host == "overlayd")
        && !request.headers().contains_key(header::USER_AGENT)
}

/// Whether the caller's program is the `overlayctl` of 3b8f79e. If it cannot be read, it counts as the later one. Blocks.
fn runs_3b8f79e(caller: &Caller) -> bool {
    let mut program = Vec::new();
    let read = File::open(format!("/proc/{}/exe", caller.pid))
        .and_then(|file| file.take(MAX_PROGRAM_SIZE).read_to_end(&mut program));
    read.is_ok() && program.windows(FORMER_SCOPE.len()).any(|bytes| bytes == FORMER_SCOPE)
}
