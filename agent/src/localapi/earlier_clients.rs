//! Keeps responses readable for the `overlayctl` of earlier releases. Other clients get them unchanged.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{Version, header};
use axum::middleware::Next;
use axum::response::Response;
use overlay::api::former::adapt_services_for_overlayctl;

use super::ErrorResponse;
use crate::error::internal;

/// Wraps the routes that respond with services.
pub(super) async fn adapt_services(request: Request, next: Next) -> Result<Response, ErrorResponse> {
    let is_overlayctl = is_overlayctl(&request);
    let response = next.run(request).await;
    if !is_overlayctl || !response.status().is_success() {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(internal)?;
    let mut json = serde_json::from_slice(&body).map_err(internal)?;
    adapt_services_for_overlayctl(&mut json);
    let body = json.to_string();
    head.headers.insert(header::CONTENT_LENGTH, body.len().into());
    Ok(Response::from_parts(head, body.into()))
}

/// The `overlayctl` of 3b8f79e and that of 98b5dfd send the same head, and name no version in it.
fn is_overlayctl(request: &Request) -> bool {
    request.version() == Version::HTTP_10
        && request.headers().get(header::HOST).is_some_and(|host| host == "overlayd")
        && !request.headers().contains_key(header::USER_AGENT)
}
