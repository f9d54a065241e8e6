//! Counts the DNS queries since the agent's start, for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use hickory_proto::op::ResponseCode;

/// What has become of a query.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    /// The cluster has the name.
    Answered,
    /// Another resolver has it.
    Forwarded,
    NoSuchName,
    /// No resolver has answered, or one has failed.
    Failed,
    /// The query is malformed, or its client may not ask other resolvers.
    Refused,
    /// The query got no response.
    Dropped,
}

/// The names of the outcomes, in their order.
const NAMES: [&str; 6] = ["answered", "forwarded", "no_such_name", "failed", "refused", "dropped"];

static QUERIES: [AtomicU64; NAMES.len()] = [const { AtomicU64::new(0) }; NAMES.len()];

impl Outcome {
    /// The outcome of a query whose response has this code.
    pub(super) const fn of(code: ResponseCode, is_forwarded: bool) -> Self {
        match code {
            ResponseCode::NoError if is_forwarded => Self::Forwarded,
            ResponseCode::NoError => Self::Answered,
            ResponseCode::NXDomain => Self::NoSuchName,
            _ if is_forwarded => Self::Failed,
            ResponseCode::ServFail => Self::Failed,
            _ => Self::Refused,
        }
    }

    pub(super) fn count(self) {
        QUERIES[self as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// The number of queries with each outcome.
pub(crate) fn read() -> impl Iterator<Item = (&'static str, u64)> {
    NAMES.into_iter().zip(QUERIES.iter().map(|count| count.load(Ordering::Relaxed)))
}
