//! Whether a program listens where a packet arrives.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use overlay_api::model::{Endpoint, Protocol};

use super::evidence::Inspection;
use super::report::{Fault, list};

/// Returns the socket that gets a packet for `to`; none for a ping.
///
/// # Errors
/// The interface passes no packets, or no socket gets the packet.
pub(super) fn listener(
    endpoint: &Endpoint,
    inspection: &Inspection,
    protocol: Option<Protocol>,
    to: SocketAddr,
) -> Result<Option<SocketAddr>, Fault> {
    if let Some(fault) = inspection.interface_fault(endpoint) {
        return Err(Fault::of_interface(endpoint, fault));
    }
    let Some(protocol) = protocol else { return Ok(None) };
    let (name, port, upper) = (&endpoint.name, to.port(), protocol.upper());
    let sockets = inspection.listeners.iter().filter(|(of, _)| *of == protocol).map(|(_, socket)| *socket);
    let (at_port, others): (BTreeSet<_>, BTreeSet<_>) = sockets.partition(|socket| socket.port() == port);
    // A socket on :: also gets IPv4, unless its program has turned that off.
    let gets_it = |socket: &&SocketAddr| {
        socket.ip() == to.ip() || socket.ip().is_unspecified() && (socket.is_ipv6() || to.is_ipv4())
    };
    if let Some(socket) = at_port.iter().find(gets_it) {
        return Ok(Some(*socket));
    }
    let any = if to.is_ipv4() { "0.0.0.0" } else { "::" };
    if !at_port.is_empty() {
        let why = match at_port.iter().all(|socket| socket.ip().is_loopback()) {
            true => "which only the container itself reaches".to_owned(),
            false => format!("and not on {}", to.ip()),
        };
        let cause = format!("{name} listens only on {}, {why}", list(&at_port));
        return Err(Fault::new(cause, format!("make the program in {name} listen on {any}")));
    }
    let has_other_protocol = inspection.listeners.iter().any(|(_, socket)| socket.port() == port);
    let (reachable, local): (Vec<_>, Vec<_>) = others.iter().partition(|socket| !socket.ip().is_loopback());
    let ports: BTreeSet<u16> = reachable.iter().map(|socket: &&SocketAddr| socket.port()).collect();
    let nothing = format!("nothing in {name} listens on {upper} port {port}");
    Err(if has_other_protocol {
        let other = if protocol == Protocol::Tcp { Protocol::Udp } else { Protocol::Tcp };
        Fault::new(format!("{nothing}, only on {} port {port}", other.upper()), format!("use {port}/{other}"))
    } else if !ports.is_empty() {
        let hint = format!(
            "use that port, or make the program listen on {port}; for a published port, correct its target"
        );
        Fault::new(format!("{nothing}; it listens on port {}", list(ports)), hint)
    } else if !local.is_empty() {
        let hint = format!("make the program in {name} listen on {any}, port {port}");
        Fault::new(format!("{nothing}; it listens only on {}", list(local)), hint)
    } else {
        Fault::new(
            format!("{nothing}, nor on any other {upper} port"),
            format!("check that the program in {name} runs"),
        )
    })
}
