//! Lets an entry outlast time, and the changes that do not concern it.
//!
//! The functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::Subject;
use overlay_abi::flow_table::Expected;
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use crate::clock::SECOND;
use crate::packet::context::PacketContext;
use crate::state::{cache_state, flow_table};

/// The first packet after each multiple of this time renews the flows. So what the slow path does once in each second for a brief
/// decision, it does for the same packet as without the cache.
const PERIOD: u64 = SECOND / 4;

/// The start of the next period.
#[inline(always)]
pub(super) const fn next_time(now: u64) -> u64 {
    (now / PERIOD + 1) * PERIOD
}

/// Renews the flows of the draft's decision, for the frame at `offset`. False if the slow path must do that.
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn renew_flows(
    skb: *mut __sk_buff,
    packet: *const PacketContext,
    offset: usize,
) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(PacketContext { draft, transport, .. }) = (unsafe { packet.as_ref() }) else { return false };
    let mut acknowledged = Expected::NOTHING;
    if transport.protocol == ip::protocol::TCP
        && let Ok([_, number, rest]) =
            TcContext::new(skb).load::<[u32; 3]>(offset + transport.at + tcp::SEQUENCE_AT)
        && rest.to_ne_bytes()[1] & tcp::ACK != 0
    {
        acknowledged = u32::from_be(number);
    }
    let mut flows = draft.decision.dependencies.iter().take_while(|flow| flow.index != 0);
    draft.decision.is_brief == 0
        && flows.all(|flow| flow_table::renew_flow(flow.index, flow.value, transport.now, acknowledged))
}

/// Whether all changes since a generation were about other addresses than the packet's, before and after the draft's decision.
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn is_unaffected(packet: *const PacketContext, generation: u64) -> bool {
    // SAFETY: as in `renew_flows`.
    let Some(PacketContext { draft, headers, .. }) = (unsafe { packet.as_ref() }) else { return false };
    let has_changed = |subject| cache_state::has_changed(subject, generation);
    let [_, _, receiver @ ..] = draft.decision.link[0].to_ne_bytes();
    cache_state::knows_changes(generation, draft.generation)
        && !has_changed(Subject::from_mac(headers.ethernet.source))
        && !has_changed(Subject::from_mac(headers.ethernet.destination))
        && !has_changed(Subject::from_mac(receiver))
        && !has_changed(Subject::from_address(&headers.ip.source()))
        && !has_changed(Subject::from_address(&headers.ip.destination()))
        && !has_changed(Subject::from_address(&draft.decision.source))
        && !has_changed(Subject::from_address(&draft.decision.destination))
}
