//! What the clients have done and lost during one step.

use std::time::Duration;

/// Each loss is a line that says what was lost and why.
#[derive(Debug, Default, Clone)]
pub(crate) struct Tally {
    pub(crate) duration: Duration,
    /// How often the client has started a request to each host that was up, on time.
    pub(crate) rounds: u32,
    pub(crate) requests: usize,
    pub(crate) failed_requests: Vec<String>,
    /// Requests that a stopping server has accepted, and then reset or closed.
    pub(crate) cut_requests: Vec<String>,
    /// From the time at which a request was due until its end.
    pub(crate) longest_wait: Duration,
    /// The same for the requests during which a server of their application stopped.
    pub(crate) longest_wait_at_stop: Duration,
    /// From a sudden failure to the start of the last request that has suffered from it.
    pub(crate) outage: Option<Duration>,
    pub(crate) datagrams: usize,
    pub(crate) unanswered_datagrams: Vec<String>,
    /// Pages and datagrams from another application, and rows in another application's database.
    pub(crate) wrong_answers: Vec<String>,
    pub(crate) broken_connections: Vec<String>,
    /// Long connections that their own server has closed when it stopped.
    pub(crate) ended_connections: Vec<String>,
    /// Those of the writers, which connect to the database themselves.
    pub(crate) rows: usize,
    /// The rows that clients outside have sent to the application.
    pub(crate) posts: usize,
    /// Rows of both kinds without an acknowledgement.
    pub(crate) failed_writes: Vec<String>,
    /// Rows of both kinds that were acknowledged, and that the database lacks.
    pub(crate) lost_rows: Vec<String>,
    /// With the look-up of the database's name.
    pub(crate) longest_write: Duration,
    /// The longest time in which the application acknowledged no post.
    pub(crate) pause: Option<Duration>,
}

impl Tally {
    /// New connections a second, to each host.
    pub(crate) fn rate(&self) -> u128 {
        (u128::from(self.rounds) * 1000).checked_div(self.duration.as_millis()).unwrap_or(0)
    }
}
