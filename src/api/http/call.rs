//! A client's side of a route: the request to send, and the meaning of the response. The transport is the client's own.

use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::content::{Empty, Json, JsonLines};
use super::route::{Method, REFERENCE, Route, RouteInfo};
use crate::error::ApiError;

/// All characters but the unreserved ones (RFC 3986, section 2.3).
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A request that is ready to be sent. `Response` is the [`Content`](super::Content) of its response.
#[non_exhaustive]
pub struct Call<Response> {
    /// The method.
    pub method: Method,
    /// The path, percent-encoded.
    pub target: String,
    /// The body, which is JSON or empty.
    pub body: Vec<u8>,
    response: PhantomData<fn() -> Response>,
}

/// Why a response is not the one that was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The agent has refused the request, or could not carry it out.
    #[error(transparent)]
    Refused(ApiError),
    /// The response is not valid in this version of the API.
    #[error("{0}")]
    Invalid(String),
}

impl<Response> Route<false, Empty, Response> {
    /// Makes the request.
    pub fn request(self) -> Call<Response> {
        Call::without_body(self.info, "")
    }
}

impl<Response> Route<true, Empty, Response> {
    /// Makes the request for an object.
    pub fn request(self, reference: &str) -> Call<Response> {
        Call::without_body(self.info, reference)
    }
}

impl<T: Serialize, InAgent, Response> Route<false, Json<T, InAgent>, Response> {
    /// Makes the request with a body.
    pub fn request(self, body: &T) -> Call<Response> {
        Call::with_body(self.info, "", body)
    }
}

impl<T: Serialize, InAgent, Response> Route<true, Json<T, InAgent>, Response> {
    /// Makes the request for an object, with a body.
    pub fn request(self, reference: &str, body: &T) -> Call<Response> {
        Call::with_body(self.info, reference, body)
    }
}

impl<Response> Call<Response> {
    fn without_body(route: RouteInfo, reference: &str) -> Self {
        let target = route.path.replace(REFERENCE, &utf8_percent_encode(reference, ENCODED).to_string());
        let body = if route.method == Method::POST { b"{}".to_vec() } else { Vec::new() };
        Self { method: route.method, target, body, response: PhantomData }
    }

    fn with_body(route: RouteInfo, reference: &str, body: &impl Serialize) -> Self {
        let body =
            serde_json::to_vec(body).expect("no request has a path, or a map whose keys are not texts");
        Self { body, ..Self::without_body(route, reference) }
    }

    /// Checks the status of the response.
    ///
    /// # Errors
    /// The status is not one of success. The body has the error then.
    pub fn check(&self, status: u16, body: &[u8]) -> Result<(), CallError> {
        if (200..300).contains(&status) { Ok(()) } else { Err(self.error(status, body)) }
    }

    /// The error that a response with an unexpected status stands for.
    pub fn error(&self, status: u16, body: &[u8]) -> CallError {
        let invalid =
            |_| CallError::Invalid(format!("HTTP status {status} for {} {}", self.method, self.target));
        serde_json::from_slice(body).map_or_else(invalid, CallError::Refused)
    }
}

impl<T: DeserializeOwned, InAgent> Call<Json<T, InAgent>> {
    /// Reads the response.
    ///
    /// # Errors
    /// The agent has responded with an error, or the body is invalid.
    pub fn read(&self, status: u16, body: &[u8]) -> Result<T, CallError> {
        self.check(status, body)?;
        decode(body)
    }
}

impl<T, InAgent> Call<Json<T, InAgent>> {
    /// The same request for a client that wants the response as the agent has it, with the fields that `T` cannot get.
    pub fn in_full(self) -> Call<Json<InAgent>> {
        Call { method: self.method, target: self.target, body: self.body, response: PhantomData }
    }
}

impl<T: DeserializeOwned> Call<JsonLines<T>> {
    /// Reads a line of the response.
    ///
    /// # Errors
    /// The line is invalid.
    pub fn read_line(&self, line: &[u8]) -> Result<T, CallError> {
        decode(line)
    }
}

fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, CallError> {
    serde_json::from_slice(json).map_err(|error| CallError::Invalid(error.to_string()))
}
