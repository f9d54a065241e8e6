//! Finds connections that stall after their handshake, from what the kernel knows about a container's TCP sockets.
//!
//! | module | does |
//! |---|---|
//! | `socket` | what the kernel tells |
//! | `serving` | finds programs that leave their clients without an answer |
//! | `slow` | finds programs whose clients give up before the answer |
//! | `unread` | finds programs that have stopped reading |
//! | `turns` | chooses the containers that a routine looks into without a symptom |
//! | `transfers`, `conversation` | find data that the network does not deliver |
//! | `reach` | judges the pings that measure a path |
//! | `container` | chooses the containers to look into, and makes symptoms of the above |

mod container;
mod conversation;
mod reach;
mod serving;
mod slow;
mod socket;
#[cfg(test)]
mod tests;
mod transfers;
mod turns;
mod unread;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub use self::container::Container;
pub use self::reach::{PINGS, Reach};
use self::serving::Serving;
pub use self::socket::{AcceptQueue, Phase, TcpSocket};
use self::transfers::Transfers;
use self::turns::Activity;
pub use self::turns::next_turns;
use super::counters::{Counters, Trend};

/// The minimum number of affected connections that make a fault.
const MIN_AFFECTED: usize = 3;

/// The maximum age of an event that still counts.
const RECENT: Duration = Duration::from_secs(15);

/// The minimum wait of a client that gives up. One that closes sooner wanted no answer, or closed only its sending side.
const MIN_CLIENT_WAIT: Duration = Duration::from_millis(300);

/// The wait beyond which a client may expect to wait, as in a long poll.
const MAX_CLIENT_WAIT: Duration = Duration::from_secs(12);

/// What a node has seen of the TCP sockets of one container. All times are since the host's boot.
///
/// A look consists of listings of all sockets, and of the sockets that end between them. A few facts outlast it.
#[derive(Debug, Default)]
pub struct Watch {
    /// The readings of its counters, also from between the looks.
    pub trend: Trend,
    /// When it last had traffic, and when its sockets were listed.
    pub activity: Activity,
    gateways: Vec<IpAddr>,
    serving: Serving,
    transfers: Transfers,
}

impl Watch {
    /// Begins a look.
    pub fn begin(&mut self, container: &Container) {
        self.gateways = container.subnets.iter().map(|subnet| subnet.gateway).collect();
        self.serving.begin(container.service.is_some());
        self.transfers.begin(container.subnets.iter().map(|subnet| subnet.net).collect());
    }

    /// Records a reading of the counters.
    pub fn count(&mut self, counters: &Counters, now: Duration) {
        self.trend.record(counters, now);
        self.activity.record(counters, now);
    }

    /// Begins a listing. [`Watch::see`] then gets all open connections.
    pub fn list(&mut self, queues: &[AcceptQueue], counters: &Counters, now: Duration) {
        self.count(counters, now);
        self.serving.list(queues, counters, now);
        self.transfers.list(now);
    }

    /// Notes a connection that is open or has just ended.
    pub fn see(&mut self, socket: &TcpSocket) {
        let peer = socket.other.ip();
        // Health checks come from the gateway.
        if peer.is_loopback()
            || peer.is_unspecified()
            || peer == socket.own.ip()
            || self.gateways.contains(&peer)
        {
            return;
        }
        let is_incoming = self.serving.see(socket);
        self.transfers.see(socket, is_incoming);
    }

    /// Whether a longer look may show a fault.
    pub fn is_suspect(&self, now: Duration) -> bool {
        self.has_suspect_sockets(now) || self.trend.is_suspect(self.serving.listens(), now)
    }

    /// Whether the sockets, and not only the counters, suggest a fault.
    pub fn has_suspect_sockets(&self, now: Duration) -> bool {
        self.serving.is_suspect(now) || self.transfers.is_suspect(now)
    }

    /// The ports on which it matters whether the other backends of the service answer.
    pub fn doubtful_ports(&self, now: Duration) -> Vec<u16> {
        self.serving.doubtful_ports(now)
    }

    /// Whether the program has lately answered a request on this port without delay.
    pub fn answers(&self, port: u16, now: Duration) -> bool {
        self.serving.answers(port, now)
    }

    /// Notes that another backend of the service [answers](Watch::answers).
    pub fn note_sibling(&mut self, port: u16, now: Duration) {
        self.serving.note_sibling(port, now);
    }

    /// The addresses outside whose path may lose large packets, each with the size of a full packet in bytes.
    pub fn paths_to_measure(&self, now: Duration) -> BTreeMap<IpAddr, u16> {
        self.transfers.paths_to_measure(now)
    }

    /// Ends a look, and frees what the next one does not need.
    pub fn end(&mut self) {
        self.serving.in_use.clear();
        self.transfers.end();
    }
}
