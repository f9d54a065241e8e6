//! Keeps some SNAT ports free. An ingress node cannot know which of its idle connections are dead, and these would take all ports in the
//! end. A SYN may be forged, so it is the clients with a completed handshake that make room for the next ones.
//!
//! The functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.

use overlay_abi::notes::Count;
use overlay_abi::services::{FlowKey, state};

use super::flow_table::{self, Found, tasks};
use super::notes;
use crate::clock::{SECOND, since};

/// The lowest port that SNAT gives to a client. Those below need privileges.
pub const FIRST_PORT: u16 = 1024;
/// Ports are short if so many in a row are taken. With four of five taken, that happens to one client in a million.
const SAMPLE: u32 = 64;
/// How many ports such a client frees. About 3 % of all then stay free.
const FREED: u32 = 8;

/// The lowest results of [`weigh_port`]. Of the higher ones, the highest goes first.
const FREE: u32 = 0;
const IN_USE: u32 = 1;

/// Frees ports if they are short. `own` is the key of a client's replies.
#[inline(always)]
pub fn relieve(own: &FlowKey, now: u64) {
    let _ = (0..FREED).all(|round| free_port(own, now, round));
}

/// Whether a connection may lose its port.
#[inline(always)]
pub fn is_expendable(found: &Found, now: u64) -> bool {
    flow_table::is_half_closed(found.state, since(found.seen, now))
        || since(found.seen, now) >= flow_table::LONG_IDLE
}

/// Ends the connection of a sample that has been idle longest, half-closed before open. False if the first round finds a free port, or
/// if all are in use.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn free_port(own: *const FlowKey, now: u64, round: u32) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(own) = (unsafe { own.as_ref() }) else { return false };
    let mut best = 0;
    for _ in 0..SAMPLE {
        // SAFETY: the helper has no arguments.
        let random = unsafe { aya_ebpf::helpers::bpf_get_prandom_u32() };
        let port = FIRST_PORT + (random % u32::from(u16::MAX - FIRST_PORT + 1)) as u16;
        let weight = weigh_port(own, port, now);
        if weight == FREE && round == 0 {
            return false;
        }
        best = flow_table::larger(best, u64::from(weight) << u16::BITS | u64::from(port));
    }
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(victim) = unsafe { holder(own, best as u16, now) }.filter(|it| is_expendable(it, now)) else {
        return false;
    };
    victim.set_state(state::RST, now);
    notes::raise(Count::PortsReclaimed);
    tasks::add_task(victim, tasks::SHARE_STATE)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn weigh_port(own: *const FlowKey, port: u16, now: u64) -> u32 {
    // SAFETY: as in `free_port`. The copy is not used after the next call of the flow table.
    let Some(found) = unsafe { own.as_ref() }.and_then(|own| unsafe { holder(own, port, now) }) else {
        return FREE;
    };
    let idle = since(found.seen, now);
    u32::from(flow_table::is_half_closed(found.state, idle)) << 31 | (IN_USE + (idle / SECOND) as u32)
}

/// The flow of the connection that has a port.
///
/// # Safety
/// As for [`flow_table::find`].
#[inline(always)]
unsafe fn holder<'a>(own: &FlowKey, destination_port: u16, now: u64) -> Option<&'a mut Found> {
    /// Not inlined, so that its copies of the addresses do not stay on the stack.
    #[inline(never)]
    fn key(own: &FlowKey, destination_port: u16) -> Option<&'static FlowKey> {
        flow_table::keep(FlowKey { destination_port, ..*own })
    }
    // SAFETY: the caller has promised the same.
    unsafe { flow_table::find(key(own, destination_port)?, now) }
        .filter(|found| state::is_living(found.state))
}
