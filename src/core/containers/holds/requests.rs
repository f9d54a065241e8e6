//! Tells a request that a server still works on from a connection that waits in a pool. Only the times of their data are known.

use std::time::Duration;

/// A connection that opened just before the hold may go back and forth for so long: for TLS, a login and a query.
const OPENING: Duration = Duration::from_secs(1);

/// Within a request, the next data follows within this time, unless the server works on its response.
const QUIET: Duration = Duration::from_millis(250);

/// A client that has waited so long for a response waits for an event, or expects none.
const LONG_POLL: Duration = Duration::from_secs(10);

/// The recent data of a connection, at its server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// The time since the client's last data, or since the handshake.
    pub since_received: Duration,
    /// The time since the server's last data, or since the handshake.
    pub since_sent: Duration,
    /// Whether the client has sent any data.
    pub has_received: bool,
    /// Whether the server has.
    pub has_sent: bool,
    /// Whether the server has data that the client has not acknowledged.
    pub is_sending: bool,
}

impl Activity {
    /// Whether the connection has a request from before a hold of this age that has not ended.
    pub fn has_open_request(&self, age_of_hold: Duration) -> bool {
        let latest = self.since_received.min(self.since_sent);
        let earlier = self.since_received.max(self.since_sent);
        let awaits_response = self.has_received && (!self.has_sent || self.since_received < self.since_sent);
        let is_busy = self.is_sending || latest < QUIET || awaits_response && latest < LONG_POLL;
        // If both ends have spoken since, it is a later request. A busy pool always has one.
        is_busy && earlier + OPENING >= age_of_hold
    }
}
