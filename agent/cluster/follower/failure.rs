//! What it means when a manager does not answer, or answers with an error.

use std::net::SocketAddr;

use hyper::StatusCode;

use super::error::ProposeError;
use crate::peers::Exclusion;
use crate::peers::client::ClientError;

/// Why this node no longer follows a manager.
pub(super) struct FollowFailure {
    /// The reason for which the manager rejects this node, if it does.
    pub(super) exclusion: Option<Exclusion>,
    /// The cause, in words.
    pub(super) cause: String,
}

impl From<String> for FollowFailure {
    fn from(cause: String) -> Self {
        Self { exclusion: None, cause }
    }
}

impl FollowFailure {
    pub(super) fn from_client(manager: SocketAddr, error: &ClientError) -> Self {
        Self { exclusion: error.exclusion(manager), cause: error.to_string() }
    }
}

/// Whether another manager may be asked, because the failed one did not execute the request. Otherwise it may have, or every
/// manager would give the same answer.
pub(super) const fn may_try_next(error: &ClientError) -> bool {
    error.is_unprocessed()
        || matches!(
            error,
            ClientError::Status { status: StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_FOUND, .. }
        )
}

impl ProposeError {
    /// The error after the request to the manager at `addr` failed with `error`.
    pub(super) fn from_client(addr: SocketAddr, error: ClientError) -> Self {
        if let Some(exclusion) = error.exclusion(addr) {
            return Self::Excluded(exclusion);
        }
        match error {
            _ if error.is_out_of_date() => Self::OutOfDate { addr, cause: error.to_string() },
            ClientError::Status { status, cause } => match status {
                StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => Self::Unavailable { cause },
                StatusCode::NOT_FOUND => Self::Unreachable { addr, cause },
                StatusCode::CONFLICT => Self::Unsafe { cause },
                _ => Self::Internal { cause: format!("the manager at {addr} answers {status}: {cause}") },
            },
            _ => Self::Unreachable { addr, cause: error.to_string() },
        }
    }
}

/// Decides when this node believes that it is excluded from its cluster. One report is not enough, unless it says that
/// the node was removed: a manager that is behind the others may not know a node that has just joined.
#[derive(Debug, Default)]
pub(super) struct ExclusionReports {
    last: Option<Exclusion>,
}

impl ExclusionReports {
    /// Records a manager's report. Returns it if this node believes it now.
    pub(super) fn add(&mut self, exclusion: Exclusion) -> Option<Exclusion> {
        let before = self.last.replace(exclusion);
        (exclusion == Exclusion::Removed || before == Some(exclusion)).then_some(exclusion)
    }

    /// Forgets the reports, because a manager has accepted this node.
    pub(super) fn clear(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exclusion_counts_after_two_equal_reports_in_a_row() {
        let mut reports = ExclusionReports::default();
        assert_eq!(reports.add(Exclusion::Unknown), None);
        reports.clear();
        assert_eq!(reports.add(Exclusion::Unknown), None);
        assert_eq!(reports.add(Exclusion::Unknown), Some(Exclusion::Unknown));
        assert_eq!(reports.add(Exclusion::CertificateExpired), None);
        assert_eq!(reports.add(Exclusion::Removed), Some(Exclusion::Removed));
    }
}
