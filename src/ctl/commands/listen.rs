//! The local port of the commands that pass connections on to the agent.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use crate::error::{Error, failure};

/// The pause after a connection could not be accepted, mostly for lack of file descriptors.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Parses `--listen`. A port alone is on loopback.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let on_loopback = text.parse().map(|port: u16| (Ipv4Addr::LOCALHOST, port).into());
    on_loopback.or_else(|_| text.parse()).map_err(|_| "write it as 8080, 127.0.0.1:8080 or [::1]:8080")
}

/// Listens where the user wants, or else on loopback: on the usual port, or on any if that is taken.
pub(super) fn bind(wanted: Option<SocketAddr>, usual_port: u16) -> Result<TcpListener, Error> {
    let defaults = [usual_port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let candidates = wanted.as_ref().map_or(&defaults[..], std::slice::from_ref);
    TcpListener::bind(candidates).map_err(|error| {
        let hint = "give --listen an address of this host and a free port";
        failure(format!("cannot listen on {}: {error}", candidates[0]), hint)
    })
}
