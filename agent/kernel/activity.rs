//! Tells when data last passed on the connections of a server's clients, in the calling thread's network namespace
//! (sock_diag(7)).

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use overlay_api::model::Protocol;
use overlay_core::containers::holds::Activity;

use crate::ports;

/// `SOCK_DIAG_BY_FAMILY`, and the attribute `INET_DIAG_INFO`.
const BY_FAMILY: u16 = 20;
const TCP_INFO: u16 = 2;

/// `TCP_ESTABLISHED`, `TCP_FIN_WAIT1` and `TCP_CLOSE_WAIT`: the states in which a server may still have data for its client.
const STATES: u32 = 1 << 1 | 1 << 4 | 1 << 8;

/// The lengths of `struct nlmsghdr`, `struct inet_diag_req_v2` and `struct inet_diag_msg`.
const HEADER_LEN: usize = 16;
const REQUEST_LEN: usize = 56;
const MESSAGE_LEN: usize = 72;

/// Offsets in `struct inet_diag_msg`.
const OWN_PORT_AT: usize = 4;
const OWN_ADDRESS_AT: usize = 8;
const OTHER_ADDRESS_AT: usize = 24;
const SEND_QUEUE_AT: usize = 60;

/// Offsets in `struct tcp_info`.
const LAST_DATA_SENT_AT: usize = 44;
const LAST_DATA_RECEIVED_AT: usize = 52;
const DATA_SEGMENTS_IN_AT: usize = 152;
const DATA_SEGMENTS_OUT_AT: usize = 156;

/// The connections that others have opened to the TCP ports that listen.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_TCP_DIAG`.
pub fn of_clients() -> Result<Vec<Activity>> {
    let listeners = ports::listeners().into_iter().filter(|it| it.protocol == Protocol::Tcp);
    let listening = BTreeSet::from_iter(listeners.map(|it| it.port));
    let mut clients = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let found = |message: &[u8]| {
            clients.extend(parse(message).filter(|(port, _)| listening.contains(port)).map(|(_, it)| it));
        };
        dump(family as u8, found).context("cannot list the TCP connections")?;
    }
    Ok(clients)
}

/// Calls `found` with the message about each connection of an address family.
fn dump(family: u8, mut found: impl FnMut(&[u8])) -> io::Result<()> {
    let mut request = [0; HEADER_LEN + REQUEST_LEN];
    request[..4].copy_from_slice(&((HEADER_LEN + REQUEST_LEN) as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    request[16..19].copy_from_slice(&[family, libc::IPPROTO_TCP as u8, 1 << (TCP_INFO - 1)]);
    request[20..24].copy_from_slice(&STATES.to_ne_bytes());
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.send(&request, 0)?;
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = datagram.as_slice();
        while let Some(length) = bytes(rest, 0).map(u32::from_ne_bytes) {
            let body = rest.get(HEADER_LEN..length as usize).ok_or(io::ErrorKind::InvalidData)?;
            if bytes(rest, 4).map(u16::from_ne_bytes) != Some(BY_FAMILY) {
                // `NLMSG_DONE` and `NLMSG_ERROR` both begin with a negative error number, or 0.
                let error = bytes(body, 0).map(i32::from_ne_bytes).filter(|error| *error < 0);
                return error.map_or(Ok(()), |error| Err(io::Error::from_raw_os_error(-error)));
            }
            found(body);
            rest = rest.get((length as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// The own port of a connection, and its activity. `None` for one between two processes of the namespace.
fn parse(message: &[u8]) -> Option<(u16, Activity)> {
    if bytes::<16>(message, OWN_ADDRESS_AT)? == bytes::<16>(message, OTHER_ADDRESS_AT)? {
        return None;
    }
    let mut attribute = message.get(MESSAGE_LEN..)?;
    while u16::from_ne_bytes(bytes(attribute, 2)?) != TCP_INFO {
        let length = usize::from(u16::from_ne_bytes(bytes(attribute, 0)?));
        attribute = attribute.get(length.max(4).next_multiple_of(4)..)?;
    }
    let field = |at: usize| bytes(attribute, 4 + at).map(u32::from_ne_bytes);
    let activity = Activity {
        since_received: Duration::from_millis(field(LAST_DATA_RECEIVED_AT)?.into()),
        since_sent: Duration::from_millis(field(LAST_DATA_SENT_AT)?.into()),
        has_received: field(DATA_SEGMENTS_IN_AT)? > 0,
        has_sent: field(DATA_SEGMENTS_OUT_AT)? > 0,
        is_sending: u32::from_ne_bytes(bytes(message, SEND_QUEUE_AT)?) > 0,
    };
    Some((u16::from_be_bytes(bytes(message, OWN_PORT_AT)?), activity))
}

fn bytes<const N: usize>(message: &[u8], at: usize) -> Option<[u8; N]> {
    message.get(at..)?.first_chunk().copied()
}
