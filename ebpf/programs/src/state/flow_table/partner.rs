//! The flow of a client's packets sees no reply, and so cannot tell a half-closed connection from one that has ended. The flow of the
//! replies sees both directions, and tells its *partners* on the same node. So only a connection's last packet pays for that.

use overlay_abi::flow_table::Stamp;
use overlay_abi::services::{FlowKey, scope, state};

use super::lookup::{self, Found, PRESENT};
use super::{arrays, eviction};
use crate::atomic;

/// Gives the partners of a flow that has just ended the same state.
#[inline(always)]
pub fn end_partners(ended: &Found) {
    if end_partner(ended, false) {
        end_partner(ended, true);
    }
}

/// Ends the flow that has the backend, or else the one that has the client's changed port. Returns whether there is such a port.
///
/// A [global](crate::packet::global) function. The steps are small functions of their own, because XDP has only 64 bytes of stack left.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn end_partner(ended: *const Found, is_same_port: bool) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let (Some(ended), Some((key, partner))) = (unsafe { ended.as_ref() }, lookup::third_search()) else {
        return false;
    };
    let Ok(port) = u16::try_from(write_partner_key(ended, is_same_port, key)) else { return false };
    // A partner with another port is of a later connection.
    if lookup::look_up_in_steps(key, partner) == PRESENT && partner.port == port {
        copy_end(ended, partner);
    }
    ended.client_port != 0
}

/// Ends the partner, unless it has not seen the client's FIN, and so is of a later connection.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn copy_end(ended: *const Found, partner: *mut Found) -> bool {
    // SAFETY: as in `end_partner`.
    let (Some(ended), Some(partner)) = (unsafe { (ended.as_ref(), partner.as_mut()) }) else { return false };
    let is_ended = partner.stamp.has_flow()
        && (partner.state == state::CLIENT_CLOSED || ended.state == state::RST)
        && partner.update(|flow| (flow.state, flow.seen) = (ended.state, ended.seen));
    if is_ended {
        eviction::keep_young(partner);
    }
    is_ended
}

/// The result of [`write_key`], or a number that is no port.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn write_partner_key(ended: *const Found, is_same_port: bool, key: *mut FlowKey) -> u32 {
    // SAFETY: as in `end_partner`.
    let (Some(ended), Some(key)) = (unsafe { (ended.as_ref(), key.as_mut()) }) else { return u32::MAX };
    write_key(ended, is_same_port, key).map_or(u32::MAX, u32::from)
}

/// Writes the partner's key, and returns the port that its flow has.
#[inline(always)]
fn write_key(ended: &Found, is_same_port: bool, key: &mut FlowKey) -> Option<u16> {
    let slot = arrays::slot(ended.slot)?;
    let own = &slot.key;
    let port;
    (key.scope, key.vni, port) = match own.scope {
        _ if is_same_port => (scope::SAME_PORT, own.vni, own.destination_port),
        scope::VIP_REPLY => (scope::VIP, own.vni, ended.port),
        scope::REPLY => (scope::INGRESS, 0, 0),
        scope::SNAT_REPLY => (scope::INGRESS, 0, own.destination_port),
        _ => return None,
    };
    key.protocol = own.protocol;
    if own.scope == scope::SNAT_REPLY {
        (key.source, key.source_port) = (ended.address.copy_by_words(), ended.port);
        atomic::barrier();
        (key.destination, key.destination_port) = (own.source.copy_by_words(), own.source_port);
    } else {
        key.source = own.destination.copy_by_words();
        key.source_port = if ended.client_port == 0 { own.destination_port } else { ended.client_port };
        atomic::barrier();
        (key.destination, key.destination_port) = (ended.address.copy_by_words(), ended.port);
    }
    atomic::fence();
    // Otherwise the key was that of a new flow in the same slot.
    ended.stamp.is_unchanged_in(Stamp(atomic::load(&slot.stamp.0))).then_some(port)
}
