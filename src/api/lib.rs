//! The local API of the agent, for `overlayctl` and plugins: HTTP with JSON bodies on a Unix socket.
//!
//! A constant in [`routes`] makes a [`Call`](http::Call), which has the request and decodes the response. This package opens no
//! socket, so any HTTP client will do, with or without an asynchronous runtime.
//!
//! # Example
//!
//! This program looks a network up, and tells a missing one from a failure. If you depend on the package `overlay`, write
//! `overlay::api` for `overlay_api`.
//!
//! ```standalone_crate
//! use std::error::Error;
//! use std::io::{Read, Write};
//! use std::os::unix::net::UnixStream;
//!
//! use overlay_api::http::{Call, CallError};
//! use overlay_api::{ErrorCode, routes};
//!
//! /// Returns the status and the body of the response. With HTTP/1.0, the agent closes the connection after the body.
//! fn send<T>(mut agent: UnixStream, call: &Call<T>) -> Result<(u16, String), Box<dyn Error>> {
//!     write!(agent, "{} {} HTTP/1.0\r\n", call.method, call.target)?;
//!     write!(agent, "Content-Type: application/json\r\nContent-Length: {}\r\n\r\n", call.body.len())?;
//!     agent.write_all(&call.body)?;
//!     let mut response = String::new();
//!     agent.read_to_string(&mut response)?;
//!     let (head, body) = response.split_once("\r\n\r\n").ok_or("no body")?;
//!     Ok((head.split(' ').nth(1).ok_or("no status")?.parse()?, body.to_owned()))
//! }
//!
//! fn mtu_of(agent: UnixStream, network: &str) -> Result<Option<u16>, Box<dyn Error>> {
//!     let call = routes::INSPECT_NETWORK.request(network);
//!     let (status, body) = send(agent, &call)?;
//!     match call.read(status, body.as_bytes()) {
//!         Ok(detail) => Ok(Some(detail.effective_mtu)),
//!         Err(CallError::Refused(error)) if error.code == ErrorCode::NotFound => Ok(None),
//!         Err(error) => Err(error.into()),
//!     }
//! }
//!
//! let connect = || UnixStream::connect("/run/overlay/overlayd.sock");
//! # // A thread plays the agent.
//! # let connect = || UnixStream::pair().map(|(client, mut agent)| {
//! #     std::thread::spawn(move || {
//! #         let lines = std::io::BufRead::lines(std::io::BufReader::new(&agent));
//! #         let head: Vec<_> = lines.map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
//! #         let (status, body) = match head[0].as_str() {
//! #             "GET /v1/networks/shop HTTP/1.0" => ("200 OK", r#"{
//! #                 "id": "4d4d4d4d4d4d4d4d4d4d4d4d4d4d4d4d", "name": "shop", "vni": "4096", "subnets": [],
//! #                 "options": {}, "labels": {}, "effective_mtu": 1450, "endpoints": [], "services": []}"#),
//! #             _ => ("404 Not Found", r#"{"code": "not_found", "error": "no such network"}"#),
//! #         };
//! #         write!(agent, "HTTP/1.0 {status}\r\n\r\n{body}")
//! #     });
//! #     client
//! # });
//! assert_eq!(mtu_of(connect()?, "shop")?, Some(1450));
//! assert_eq!(mtu_of(connect()?, "blog")?, None);
//! # Ok::<(), Box<dyn Error>>(())
//! ```
//!
//! # Where routes are declared
//!
//! Each noun has a file in `nouns` with its types and its routes, and [`routes`] lists all of those. `make reference` writes
//! `docs/reference/openapi.json` from these declarations and their doc comments.
//!
//! # Types grow
//!
//! These types are views: the agent converts its own to them. A release may add a field to any of them. So build a request with its
//! constructor or with `..Default::default()`, and take a response apart with `..`.
//!
//! Programs name the type of a route, so that type never changes, not even in the second parameter of [`http::Json`]. A
//! request or a response that needs a new type needs a new constant, too.
//!
//! Networks and services have some of their `options` also as fields of their own: see [`former`].
#![forbid(unsafe_code)]

mod bodies;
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

/// The bodies in which some options of networks and services are also fields of the object itself. Responses have them there and
/// in `options`, and requests may use either place.
pub mod former {
    pub use crate::bodies::*;
}

// Other names, which programs may use.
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
