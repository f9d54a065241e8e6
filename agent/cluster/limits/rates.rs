//! Rate limits for peers that are rejected: how often the log mentions them, and how often they may guess a join token.
//! Both remember a bounded number of sources for a minute, so that a flood from many addresses takes no more memory.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use parking_lot::Mutex;
use rustls::CertificateError;

use super::connections::SourcePrefix;
use crate::identity::ForeignCluster;

/// How long a source is remembered.
const WINDOW: Duration = Duration::from_secs(60);
/// How many sources are remembered at a time.
const MAX_SOURCES: usize = 1024;
/// How many wrong join tokens one address may show within [`WINDOW`].
///
/// No limit is shared by several addresses, not even by those of an IPv6 prefix: whoever used it up would keep the others
/// from joining. It is the secret's 128 bits that make guessing hopeless.
const MAX_GUESSES: u32 = 5;

/// Why a peer's connection or request was rejected. The log shows the variant's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RejectReason {
    /// The peer does not speak TLS 1.3, or it broke off the handshake.
    HandshakeFailed,
    /// No CA of this cluster signed the peer's certificate.
    UntrustedCertificate,
    /// The peer's certificate has expired, or is not valid yet.
    ExpiredCertificate,
    /// The peer was removed from the cluster.
    RevokedCertificate,
    /// The peer did not finish the handshake or its request in time.
    TimedOut,
    /// The peer has more connections open than the limit allows.
    TooManyConnections,
    /// The request is too large.
    TooLarge,
    /// The request cannot be decoded.
    Malformed,
    /// The request needs a certificate, and the peer showed none.
    NoCertificate,
    /// The peer's certificate is valid, but its node is not a member of the cluster.
    NotMember,
    /// The request is for managers only, and the peer is not one.
    NotManager,
    /// The peer may not propose this command.
    CommandNotAllowed,
    /// The peer asks for more than a node may have.
    OverLimit,
    /// The managers refused to let the peer join.
    JoinRefused,
    /// The peer showed too many wrong join tokens.
    TooManyGuesses,
}

impl RejectReason {
    /// The reason why a TLS handshake failed with `error`.
    pub fn from_handshake_error(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut {
            return Self::TimedOut;
        }
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(flaw)) => match flaw {
                CertificateError::Revoked => Self::RevokedCertificate,
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Self::ExpiredCertificate,
                _ => Self::UntrustedCertificate,
            },
            _ => Self::HandshakeFailed,
        }
    }

    /// The reason behind an HTTP response with this status. `None` if the response is no rejection, or if the code that
    /// made it has logged a more precise reason.
    pub fn from_status(status: StatusCode) -> Option<Self> {
        match status {
            StatusCode::REQUEST_TIMEOUT => Some(Self::TimedOut),
            StatusCode::PAYLOAD_TOO_LARGE => Some(Self::TooLarge),
            StatusCode::BAD_REQUEST => Some(Self::Malformed),
            _ => None,
        }
    }
}

/// The rate limits of one listener.
pub struct RateLimits {
    /// The name of the listener in the log.
    listener: &'static str,
    logged: Mutex<RecentCounts<(SourcePrefix, RejectReason)>>,
    wrong_guesses: Mutex<RecentCounts<IpAddr>>,
}

impl RateLimits {
    /// Rate limits for a listener that the log calls `listener`.
    pub fn new(listener: &'static str) -> Self {
        Self { listener, logged: Mutex::default(), wrong_guesses: Mutex::default() }
    }

    /// Logs that a peer was rejected, at most once a minute for each reason and source.
    pub fn log_rejection(&self, reason: RejectReason, from: IpAddr, cause: &str) {
        if self.may_log(reason, from, Instant::now()) {
            tracing::warn!(?reason, %from, listener = self.listener, cause, "rejected a peer");
        }
    }

    /// Logs a failed TLS handshake, as [`RateLimits::log_rejection`] does.
    pub fn log_failed_handshake(&self, from: IpAddr, error: &io::Error) {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let foreign = tls.is_some_and(|error| {
            ForeignCluster::is_cause_of(error) || ForeignCluster::was_reported_by_peer(error)
        });
        let cause = if foreign {
            "it belongs to another cluster, or it joins with another cluster's token: `overlayctl status` there \
             shows its cluster"
                .to_owned()
        } else {
            error.to_string()
        };
        self.log_rejection(RejectReason::from_handshake_error(error), from, &cause);
    }

    fn may_log(&self, reason: RejectReason, from: IpAddr, now: Instant) -> bool {
        self.logged.lock().increment((from.into(), reason), now) == Some(1)
    }

    /// Whether the source has no guess left for now.
    pub fn guesses_exhausted(&self, from: IpAddr, now: Instant) -> bool {
        self.wrong_guesses.lock().get(&from.to_canonical(), now) >= MAX_GUESSES
    }

    /// Whether the source may learn if the token that it showed is right. It may not once its guesses are exhausted,
    /// even if it shows many tokens at once on several connections. A wrong token counts as a guess.
    pub fn allow_guess(&self, from: IpAddr, is_right: bool, now: Instant) -> bool {
        // The lock is held until the guess is counted, so that simultaneous guesses can't pass the check together.
        let (mut guesses, from) = (self.wrong_guesses.lock(), from.to_canonical());
        if guesses.get(&from, now) >= MAX_GUESSES {
            return false;
        }
        if !is_right {
            guesses.increment(from, now);
        }
        true
    }
}

/// Event counts by key. Each count starts again [`WINDOW`] after its first event.
struct RecentCounts<K>(HashMap<K, (Instant, u32)>);

impl<K> Default for RecentCounts<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> RecentCounts<K> {
    /// Counts one event and returns the new count. `None` if there is no room for another key.
    fn increment(&mut self, key: K, now: Instant) -> Option<u32> {
        if self.0.len() >= MAX_SOURCES && !self.0.contains_key(&key) {
            self.0.retain(|_, (since, _)| now.duration_since(*since) < WINDOW);
            if self.0.len() >= MAX_SOURCES {
                return None;
            }
        }
        let (since, count) = self.0.entry(key).or_insert((now, 0));
        if now.duration_since(*since) >= WINDOW {
            (*since, *count) = (now, 0);
        }
        *count += 1;
        Some(*count)
    }

    fn get(&self, key: &K, now: Instant) -> u32 {
        let recent = self.0.get(key).filter(|(since, _)| now.duration_since(*since) < WINDOW);
        recent.map_or(0, |(_, count)| *count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v4(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn a_source_may_guess_a_few_times_a_minute() {
        let (limits, start) = (RateLimits::new("a test"), Instant::now());
        for _ in 0..MAX_GUESSES {
            assert!(!limits.guesses_exhausted(v4(1), start));
            limits.allow_guess(v4(1), false, start);
        }
        assert!(!limits.allow_guess(v4(1), true, start), "a right token is not confirmed any more, either");
        assert!(limits.allow_guess(v4(2), true, start));
        assert!(limits.guesses_exhausted(v4(1), start));
        assert!(limits.guesses_exhausted("::ffff:192.0.2.1".parse().unwrap(), start));
        assert!(!limits.guesses_exhausted(v4(2), start));
        assert!(!limits.guesses_exhausted(v4(1), start + WINDOW));
    }

    #[test]
    fn wrong_tokens_do_not_lock_out_a_neighbour_in_the_same_ipv6_prefix() {
        let (limits, now) = (RateLimits::new("a test"), Instant::now());
        let [guesser, neighbour] = ["2001:db8::1", "2001:db8::2"].map(|addr| addr.parse().unwrap());
        for _ in 0..MAX_GUESSES {
            limits.allow_guess(guesser, false, now);
        }
        assert!(limits.guesses_exhausted(guesser, now));
        assert!(limits.allow_guess(neighbour, true, now));
    }

    #[test]
    fn many_sources_lock_nobody_else_out_and_take_bounded_memory() {
        let (limits, now) = (RateLimits::new("a test"), Instant::now());
        for n in 0..4000_u32 {
            limits.allow_guess(IpAddr::from(n.to_be_bytes()), false, now);
            limits.may_log(RejectReason::JoinRefused, IpAddr::from(n.to_be_bytes()), now);
        }
        assert!(!limits.guesses_exhausted(v4(1), now) && limits.allow_guess(v4(1), true, now));
        assert_eq!(limits.wrong_guesses.lock().0.len(), MAX_SOURCES);
        assert_eq!(limits.logged.lock().0.len(), MAX_SOURCES);
        assert!(limits.may_log(RejectReason::JoinRefused, v4(1), now + WINDOW));
    }

    #[test]
    fn each_reason_is_logged_once_a_minute_for_each_source() {
        let (limits, now) = (RateLimits::new("a test"), Instant::now());
        assert!(limits.may_log(RejectReason::JoinRefused, v4(1), now));
        assert!(!limits.may_log(RejectReason::JoinRefused, v4(1), now));
        assert!(limits.may_log(RejectReason::NoCertificate, v4(1), now));
        assert!(limits.may_log(RejectReason::JoinRefused, v4(2), now));
        assert!(limits.may_log(RejectReason::JoinRefused, v4(1), now + WINDOW));
    }
}
