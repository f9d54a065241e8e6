//! Tells when data last passed on the connections of a server's clients, in the calling thread's network namespace.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use overlay_core::containers::holds::Activity;
use overlay_core::diagnosis::doctor::{Phase, TcpSocket};

use crate::sock_diag::Tables;

/// The connections that others have opened to the TCP ports that listen, while the server may still have data for them.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_TCP_DIAG`.
pub fn of_clients() -> Result<Vec<Activity>> {
    let tables = Tables::read().context("cannot list the TCP sockets")?;
    let listening = BTreeSet::from_iter(tables.queues.iter().map(|queue| queue.port));
    let mut clients = Vec::new();
    let found = |socket: &TcpSocket| {
        let may_send = matches!(socket.phase, Phase::Open | Phase::PeerClosed)
            || socket.phase == Phase::OwnClosed && socket.pending > 0;
        if may_send && listening.contains(&socket.own.port()) && socket.own.ip() != socket.other.ip() {
            clients.push(Activity {
                since_received: socket.since_received,
                since_sent: socket.since_sent,
                has_received: socket.segments_received > 0,
                has_sent: socket.sent > 0,
                is_sending: socket.pending > 0,
            });
        }
    };
    tables.connections(found).context("cannot list the TCP connections")?;
    Ok(clients)
}
