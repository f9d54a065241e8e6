//! The local API of the agent, for `overlayctl` and plugins: HTTP with JSON bodies on a Unix socket.
//!
//! Each noun has a file in `nouns` with its types and its routes, and [`routes`] lists all of those. `make reference` writes
//! `docs/reference/openapi.json` from these declarations and their doc comments.
//!
//! # Later fields go into new types
//!
//! Programs build requests with struct literals that list every field, so no struct that a release has offered gets another
//! public field. A later field goes into a new, `#[non_exhaustive]` struct beside the request, and the route takes both in one
//! JSON object: see [`http::Extended`]. A response gets a new struct that has the former one with `#[serde(flatten)]`. Every new
//! type is `#[non_exhaustive]`, so that it can grow.
//!
//! Programs also name the type of a route, so that type never changes, not even in the second parameter of [`http::Json`]. A
//! request or a response that needs a new type needs a new constant, too.
//!
//! Networks and services have some of their `options` also as fields of their own: see [`former`].
#![forbid(unsafe_code)]

mod compat;
mod error;
pub mod hex;
pub mod http;
pub mod model;
mod nouns;
mod schema;
pub mod text;

pub use error::{ApiError, ErrorCode};
pub use model::Severity;
pub use nouns::*;

/// The forms that requests and responses had in 0.1.0. The options of networks and services were fields of the object itself.
/// Responses have them there and in `options`, and requests may use either place.
pub mod former {
    pub use crate::compat::*;
}

// The names of 3b8f79e.
pub use self::{
    ConfirmRequest as Confirm, ConfirmResponse as Confirmed, FailedAction as Failure,
    IntentVersion as Changed, STALE_HEADER as STALE, UnconfirmedNode as Unconfirmed,
};

/// The version of the API, which is the first part of every path.
pub const API_VERSION: &str = "v1";

/// The response header that marks possibly outdated data: this node could not reach the managers and returns what it
/// last knew. The header's value is the reason. A response without this header includes every change that was confirmed
/// before the request.
pub const STALE_HEADER: &str = "overlay-stale";

/// The response header that says that the cluster's level has risen during a change. Its value is a warning for users.
pub const RISE_HEADER: &str = "overlay-level-rise";
