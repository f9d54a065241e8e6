//! Request bodies and responses on the server's side. All of them are encoded by [`overlay_core::cluster::codec`].

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use overlay_core::cluster::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A response with any status but 200: the status, and the cause as text.
pub type HttpError = (StatusCode, String);

/// Decodes the body of a request.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpError> {
    codec::decode(body).map_err(|error| malformed(&error))
}

/// Decodes a body with commands: see [`codec::decode_exact`].
pub(crate) fn decode_exact<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpError> {
    codec::decode_exact(body).map_err(|error| malformed(&error))
}

fn malformed(error: &codec::DecodeError) -> HttpError {
    (StatusCode::BAD_REQUEST, format!("malformed body: {error}"))
}

/// Makes the response with this body.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Response, HttpError> {
    let body =
        codec::encode(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(CONTENT_TYPE, "application/octet-stream")], body).into_response())
}
