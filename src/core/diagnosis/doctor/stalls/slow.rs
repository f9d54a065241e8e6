//! Finds programs that answer, but so slowly that many of their clients give up first.
//!
//! Only the first request of a connection counts. Later, a client that leaves cannot be told from one that has all that it wanted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::socket::{Phase, TcpSocket};
use super::{MAX_CLIENT_WAIT, MIN_AFFECTED, MIN_CLIENT_WAIT, RECENT};

/// A fault needs so many clients that have given up, and one in so many.
const MIN_GIVEN_UP: usize = 5;
const MIN_SHARE: usize = 4;

/// How many outcomes of one port are kept.
const MAX_OUTCOMES: usize = 1000;

/// What has become of the first requests on a port, by their sockets' ids.
#[derive(Debug, Default)]
pub(super) struct FirstRequests(BTreeMap<u64, (Outcome, IpAddr, Duration)>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Answered,
    /// The client has left without an answer.
    GivenUp,
    /// The answer has come after the client had left.
    Late,
}

impl FirstRequests {
    pub(super) fn see(&mut self, socket: &TcpSocket) {
        // What the network has lost is not the program's fault.
        let has_given_up = matches!(socket.phase, Phase::PeerClosed | Phase::Ended)
            && (MIN_CLIENT_WAIT..=MAX_CLIENT_WAIT).contains(&socket.client_wait())
            && !socket.has_retransmitted
            && !socket.has_gap;
        let (outcome, ago) = match socket.sent {
            _ if socket.segments_received == 0 => return,
            1.. if socket.acked > 0 => (Outcome::Answered, socket.since_sent),
            0 if has_given_up => (Outcome::GivenUp, socket.since_heard),
            1.. if has_given_up && socket.phase == Phase::Ended => (Outcome::Late, socket.since_sent),
            _ => return,
        };
        if ago < RECENT {
            self.0.insert(socket.id, (outcome, socket.other.ip(), socket.at(ago)));
        }
        if self.0.len() > MAX_OUTCOMES {
            self.0.pop_first();
        }
    }

    pub(super) fn forget_old(&mut self, now: Duration) {
        self.0.retain(|_, (.., at)| now < *at + RECENT);
    }

    /// The clients that have given up if they are many, and whether late answers prove that these were to get one.
    pub(super) fn impatient_clients(&self) -> Option<(Vec<IpAddr>, bool)> {
        let count = |outcome| self.0.values().filter(|it| it.0 == outcome).count();
        let clients: Vec<_> = self.0.values().filter(|it| it.0 != Outcome::Answered).map(|it| it.1).collect();
        let answers = count(Outcome::Answered) + count(Outcome::Late) >= MIN_AFFECTED;
        let are_many = clients.len() >= MIN_GIVEN_UP && MIN_SHARE * clients.len() >= self.0.len();
        (answers && are_many).then(|| (clients, count(Outcome::Late) >= MIN_AFFECTED))
    }
}
