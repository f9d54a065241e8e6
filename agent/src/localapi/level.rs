//! Tells the caller when the cluster's level has risen during its request, because that ends the way back.

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::Response;
use overlay_api::RISE_HEADER;
use overlay_api::model::Level;

use super::Context;

/// Adds [`RISE_HEADER`] to the response to a change, whichever command has needed the level.
pub(super) async fn tell_of_rise(State(context): State<Context>, request: Request, next: Next) -> Response {
    let level = || context.member().ok().map(|member| member.intent().level());
    let before = level().filter(|_| *request.method() != Method::GET);
    let mut response = next.run(request).await;
    let warning = before.and_then(|before| warning_of_rise(before, level()?));
    if let Some(value) = warning.and_then(|text| HeaderValue::try_from(text).ok()) {
        response.headers_mut().insert(HeaderName::from_static(RISE_HEADER), value);
    }
    response
}

/// The rise to level 7 needs no warning, because it comes by itself, and the last release supports it.
pub(super) fn warning_of_rise(present: Level, needed: Level) -> Option<String> {
    let present = present.max(Level::SEVENTH);
    (present < needed).then(|| {
        format!(
            "this raises the cluster to level {needed}: its nodes cannot go back to a version of level {present}"
        )
    })
}
