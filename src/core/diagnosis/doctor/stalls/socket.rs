//! What the kernel tells about the TCP sockets of a network namespace.

use std::net::SocketAddr;
use std::time::Duration;

/// Where a connection is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// This end has sent its SYN.
    Opening,
    /// Both ends may send.
    Open,
    /// The other end has sent its FIN.
    PeerClosed,
    /// This end has closed its sending side.
    OwnClosed,
    /// Both have, and not all is acknowledged.
    BothClosed,
    /// The program has closed the socket, and the other end has not. The kernel knows only the addresses and `since_heard`.
    Unclosed,
    /// It has just ended.
    Ended,
    /// The program has just reset it with `SO_LINGER`. The kernel knows only the own port, the other address, `pending`,
    /// `since_sent`, and whether `sent` is 0. `since_received` counts from the last ACK, with or without data.
    Aborted,
}

/// One end of a connection. Each duration ends at `seen_at`, and begins at the handshake if nothing has happened since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpSocket {
    /// A number that no other socket has.
    pub id: u64,
    /// When the kernel told this, since the host's boot.
    pub seen_at: Duration,
    /// This end.
    pub own: SocketAddr,
    /// The other end.
    pub other: SocketAddr,
    /// Where it is in its life.
    pub phase: Phase,
    /// Whether a program has it. None has while it is in the accept queue.
    pub has_owner: bool,
    /// The bytes that were sent, without retransmissions.
    pub sent: u64,
    /// The bytes that were acknowledged. A SYN that opened the connection and a FIN count as one each.
    pub acked: u64,
    /// The bytes that were written and are not acknowledged.
    pub pending: u64,
    /// The bytes that have arrived in order. A FIN counts as one.
    pub received: u64,
    /// The received bytes that the program has not read.
    pub unread: u64,
    /// The segments with data that have arrived, in any order.
    pub segments_received: u32,
    /// The size of a full IP packet, in bytes.
    pub packet_size: u16,
    /// Whether most of the segments that it sends are full.
    pub sends_large: bool,
    /// Whether a large segment has arrived in order.
    pub receives_large: bool,
    /// Whether it has ever retransmitted.
    pub has_retransmitted: bool,
    /// Whether the other end has got segments behind one that it misses.
    pub peer_has_gap: bool,
    /// Whether this end has got segments behind one that it misses.
    pub has_gap: bool,
    /// How often in a row the same segment has timed out. A closed window is no timeout.
    pub timeouts: u8,
    /// The time since that segment was first sent.
    pub stalled_for: Duration,
    /// The time since data was sent, also in a retransmission.
    pub since_sent: Duration,
    /// The time since data arrived in order.
    pub since_received: Duration,
    /// The time since any segment arrived.
    pub since_heard: Duration,
}

impl TcpSocket {
    /// Returns the time that lies `ago` before `seen_at`.
    pub(super) const fn at(&self, ago: Duration) -> Duration {
        self.seen_at.saturating_sub(ago)
    }

    /// How long a client that has closed has waited after its request.
    pub(super) const fn client_wait(&self) -> Duration {
        self.since_received.saturating_sub(self.since_heard)
    }
}

/// A listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptQueue {
    /// Its port.
    pub port: u16,
    /// Whether the kernel drops further SYNs.
    pub is_full: bool,
}
