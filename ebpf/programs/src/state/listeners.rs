//! Remembers which ports of virtual IPv6 addresses have accepted a connection.
//!
//! Many programs listen only on 0.0.0.0. Their reset is final, and the client tries IPv4 as soon as it gets it. So a reset over
//! IPv6 is [held](super::flow::hold_reset) only for a port that is known to listen there.

use overlay_abi::Address;
use overlay_abi::services::{Flow, FlowKey, state};
use overlay_packet::transport::{quick_hash, tcp};

use super::notes::LISTENERS;
use crate::maps;

/// Notes a backend's SYN or reset for the flow of its replies. Returns whether a reset is final.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn note_answer(key: *const FlowKey, replies: *const Flow, flags: u8) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(replies)) = (unsafe { (key.as_ref(), replies.as_ref()) }) else { return false };
    let has_ipv4 = || maps::network(key.vni).is_some_and(|network| !network.gateway4.is_none());
    if replies.state != state::SYN || replies.address.is_v4() || !has_ipv4() {
        return false;
    }
    let port = quick_hash(&replies.address, &Address::NONE, key.vni ^ u32::from(replies.port) << 16) | 1;
    let Some(known) = LISTENERS.by_key::<u32>(port.into()) else { return false };
    if flags & tcp::RST == 0 {
        known.set(port);
        return false;
    }
    let is_known = known.get() == port;
    // The client is refused in spite of its second try.
    if is_known && replies.resets_to_hold == 0 {
        known.set(0);
    }
    !is_known
}
