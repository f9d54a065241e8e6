//! The published ports.

use overlay_abi::Address;
use overlay_abi::services::{Port, port_flag};
use overlay_packet::ip;

use crate::maps;

/// The published port behind an address and port that a client asks.
#[inline(always)]
pub fn published(protocol: u8, asked: &(Address, u16)) -> Option<&'static Port> {
    match protocol {
        ip::protocol::TCP => maps::port(false, asked.1, &asked.0),
        ip::protocol::UDP => maps::port(true, asked.1, &asked.0),
        _ => None,
    }
}

/// Whether the port's service lists its clients.
#[inline(always)]
pub fn is_restricted(port: &Port) -> bool {
    port.flags & port_flag::RESTRICTED != 0
}

/// Whether a client may use the port.
#[inline(always)]
pub fn is_allowed(port: &Port, client: &Address) -> bool {
    !is_restricted(port) || maps::is_allowed(port.service, client)
}

/// Whether the port's backends see the ingress node's address in the client's place.
#[inline(always)]
pub fn has_snat(port: &Port) -> bool {
    port.flags & port_flag::SNAT != 0
}
