//! The flow of a client's packets sees no reply. So it knows neither that the server has closed, nor whether a reset or a handshake is
//! real. The flow of the replies sees both directions, and tells its *partners* on the same node.

use overlay_abi::services::{FlowKey, scope};

use super::lookup::{self, Found};
use super::{eviction, tasks};
use crate::maps;

/// Passes the [`tasks`] of a flow on. `replies` is a result of [`lookup::reread`].
#[inline(always)]
pub fn tell_partners(replies: &Found, bits: u32) {
    tell_partner(replies, bits, false);
    if replies.client_port != 0 {
        tell_partner(replies, bits, true);
    }
}

/// Tells the flow that has the backend, or else the one that has the client's changed port. False if there is none.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn tell_partner(replies: *const Found, bits: u32, is_same_port: bool) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(replies) = (unsafe { replies.as_ref() }) else { return false };
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(partner) = (unsafe { find_partner(replies, is_same_port) }) else { return false };
    if bits & tasks::SHARE_STATE != 0 {
        partner.set_state(replies.state, replies.seen);
        eviction::keep_young(partner);
    }
    if bits & tasks::PROVEN != 0 && partner.is_waiting() {
        tasks::add_task(partner, tasks::PROVEN);
    }
    true
}

/// # Safety
/// As for [`lookup::find`].
#[inline(always)]
unsafe fn find_partner<'a>(replies: &Found, is_same_port: bool) -> Option<&'a mut Found> {
    let own = &replies.key;
    let (scope, vni, port) = match own.scope {
        scope::VIP_REPLY | scope::REPLY if is_same_port => (scope::SAME_PORT, own.vni, own.destination_port),
        scope::VIP_REPLY => (scope::VIP, own.vni, replies.port),
        scope::REPLY => (scope::INGRESS, 0, 0),
        scope::SNAT_REPLY => (scope::INGRESS, 0, own.destination_port),
        _ => return None,
    };
    let key = if own.scope == scope::SNAT_REPLY {
        FlowKey::new(scope, vni, own.protocol, (replies.address, replies.port), (own.source, own.source_port))
    } else {
        let client_port = if replies.client_port == 0 { own.destination_port } else { replies.client_port };
        FlowKey::new(
            scope,
            vni,
            own.protocol,
            (own.destination, client_port),
            (replies.address, replies.port),
        )
    };
    // SAFETY: the caller has promised the same.
    let partner = unsafe { lookup::find(lookup::keep(key)?, replies.seen) }?;
    // A flow with another port or another backend is of a later connection.
    let has_same_backend = is_same_port
        || own.scope == scope::SNAT_REPLY
        // An IPv4 address and its stand-in end with the same word.
        || maps::backend(partner.backend)
            .is_some_and(|it| it.ip4.as_words()[3] == own.source.as_words()[3] || it.ip6 == own.source);
    (partner.port == port && has_same_backend).then_some(partner)
}
