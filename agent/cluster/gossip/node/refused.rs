//! Counts everything that the node refuses, and logs it now and then.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::NodeId;

use super::Node;
use super::io::ReceiveError;
use crate::gossip::seal::OpenError;

/// How often the log mentions each reason. The limit covers all senders together, because anybody can send datagrams
/// with any source address.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl Node {
    /// Counts and logs a refused datagram.
    pub(super) fn refuse(&mut self, reason: impl Into<ReceiveError>, from: SocketAddr, now: Duration) {
        let reason = reason.into();
        if self.may_log(reason, now) {
            tracing::warn!(%from, cause = %reason, "a datagram was refused");
        }
        self.count(reason);
    }

    /// Counts and logs refused facts that an exchange has delivered.
    pub(super) fn refuse_relayed(&mut self, owner: NodeId, now: Duration) {
        if self.may_log(ReceiveError::RelayedForgery, now) {
            tracing::warn!(%owner, cause = %ReceiveError::RelayedForgery, "facts were refused");
        }
        self.count(ReceiveError::RelayedForgery);
    }

    fn may_log(&mut self, reason: ReceiveError, now: Duration) -> bool {
        let last = self.last_logged.get(&reason);
        let is_due = last.is_none_or(|last| now.saturating_sub(*last) >= LOG_INTERVAL);
        if is_due {
            self.last_logged.insert(reason, now);
        }
        is_due
    }

    const fn count(&mut self, reason: ReceiveError) {
        let counters = &mut self.counters;
        *match reason {
            ReceiveError::Open(OpenError::Oversized) => &mut counters.refused_oversized,
            ReceiveError::Open(OpenError::Truncated) => &mut counters.refused_truncated,
            ReceiveError::Open(OpenError::UnsupportedVersion) | ReceiveError::Malformed => {
                &mut counters.refused_malformed
            }
            ReceiveError::Open(OpenError::UnknownKey) => &mut counters.refused_unknown_key,
            ReceiveError::Open(OpenError::Forged) => &mut counters.refused_forged,
            ReceiveError::Open(OpenError::EarlierBoot | OpenError::Replayed) => {
                &mut counters.refused_replayed
            }
            ReceiveError::Open(OpenError::TooManyUnknownSenders) => &mut counters.refused_unknown_owner,
            ReceiveError::NotOwner | ReceiveError::RelayedForgery => &mut counters.refused_not_owner,
        } += 1;
    }
}
