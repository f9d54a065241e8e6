//! What a row of the [table](super::table) of requests consists of.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use hyper::StatusCode;
use overlay_core::cluster::codec::{self, DecodeError};
use serde::de::DeserializeOwned;

use super::access::Access;
use super::wire::{MAX_QUERY, OfRaft};

/// A request between nodes, with a body of the type `Q` and an answer of the type `A`. It is displayed as its path.
///
/// By default, the body has at most 16 KiB, its unknown fields are skipped, a handler's error has the status 503, and a node
/// whose agent is away is not asked.
pub struct Route<Q, A> {
    pub(crate) row: Row,
    pub(super) decode: fn(&[u8]) -> Result<Q, DecodeError>,
    /// The time limit for one request, which counts if it is less than the row's.
    pub(super) timeout: fn(&Q) -> Duration,
    /// What one request does that needs a manager's certificate, in addition to the row's access.
    pub(super) privilege: fn(&Q) -> Option<&'static str>,
    answer: PhantomData<fn() -> A>,
}

/// The part of a [`Route`] that does not depend on its types. The client and the server work with this, so that the program
/// has one copy of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Row {
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    /// How long the client waits, and the server reads and answers.
    pub(crate) timeout: Duration,
    /// The largest body of a request, in bytes.
    pub(crate) max_body: usize,
    pub(crate) errors: Errors,
    /// Whether a node is asked although gossip says that its agent is away.
    pub(super) is_asked_if_away: bool,
}

/// How a handler's errors travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Errors {
    /// With this status, and the cause as text.
    Status(StatusCode),
    /// With the status 200. The body of each answer is a `Result<A, String>`.
    InBody,
}

/// What the encoding of a `Result` has before that of its value if it is `Ok`: a map with the one key "Ok".
pub(super) const OK_PREFIX: &[u8] = b"\x81\xa2Ok";

impl<Q: DeserializeOwned, A> Route<Q, A> {
    pub(super) const fn new(path: &'static str, access: Access, timeout: Duration) -> Self {
        let errors = Errors::Status(StatusCode::SERVICE_UNAVAILABLE);
        Self::of(Row { path, access, timeout, max_body: MAX_QUERY, errors, is_asked_if_away: false })
    }

    /// The route that sends other types on this row.
    pub(crate) const fn of(row: Row) -> Self {
        Self {
            row,
            decode: codec::decode,
            timeout: |_| Duration::MAX,
            privilege: |_| None,
            answer: PhantomData,
        }
    }

    /// For bodies with commands: see [`codec::decode_exact`].
    pub(crate) const fn without_unknown_fields(self) -> Self {
        Self { decode: codec::decode_exact, ..self }
    }

    pub(super) const fn max_body(self, max_body: usize) -> Self {
        Self { row: Row { max_body, ..self.row }, ..self }
    }

    pub(super) const fn with_errors_in_body(self) -> Self {
        Self { row: Row { errors: Errors::InBody, ..self.row }, ..self }
    }

    pub(super) const fn failing_with(self, status: StatusCode) -> Self {
        Self { row: Row { errors: Errors::Status(status), ..self.row }, ..self }
    }

    pub(super) const fn even_if_away(self) -> Self {
        Self { row: Row { is_asked_if_away: true, ..self.row }, ..self }
    }

    pub(super) const fn or_within(self, timeout: fn(&Q) -> Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(super) const fn with_managers_certificate_to(
        self,
        privilege: fn(&Q) -> Option<&'static str>,
    ) -> Self {
        Self { privilege, ..self }
    }
}

impl<A> Route<(), A> {
    /// Accepts any body, so that a later release can add one.
    pub(super) const fn ignoring_body(self) -> Self {
        Self { decode: |_| Ok(()), ..self }
    }
}

impl Route<OfRaft, OfRaft> {
    /// Fills in the types, which only the managers' code can name.
    pub(crate) const fn with_types<Q: DeserializeOwned, A>(self) -> Route<Q, A> {
        Route::of(self.row)
    }
}

impl<Q, A> Clone for Route<Q, A> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, A> Copy for Route<Q, A> {}

impl<Q, A> fmt::Display for Route<Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row.path)
    }
}
