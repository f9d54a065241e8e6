//! Renews the flows on a cached [trail](super::trail), as the slow path would, but without their lookups.

use overlay_abi::cache::{AS_REPLY, OF_FLOW_SLOT, RENEWS};
use overlay_abi::flow_table::Expected;

use super::{arrays, lookup, trail};

/// Gives the flow of a [dependency](overlay_abi::cache::Dependency) a packet's time and acknowledgment number. False if the slow path
/// must decide: the flow has expired, or belongs to another connection and may do so.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn renew_flow(index: u32, value: u32, now: u64, acknowledged: u32) -> bool {
    if index & OF_FLOW_SLOT == 0 {
        return true;
    }
    let Some(slot) = arrays::slot(index & trail::SLOT) else { return false };
    let stamp = slot.stamp();
    if index & RENEWS == 0 || stamp.without_time() != value || !lookup::is_live(&slot.class(), stamp, now) {
        return false;
    }
    if acknowledged != Expected::NOTHING {
        slot.expect(index & AS_REPLY == 0, acknowledged);
    }
    let renewed = stamp.seen_at(now);
    renewed == stamp || slot.replace_stamp(stamp, renewed).differs_only_in_time(stamp)
}
