//! The *waiting room* has the new flows for which no slot of the table was at hand. They work there as in the table, so a client can
//! complete its handshake before anybody loses a slot for it. A hash selects two places, and a new flow displaces the older of their flows.

use overlay_abi::flow_table::FlowSlot;

use crate::shared::Shared;
use crate::state::notes::{WAITING_FLOWS, WAITING_TAGS};

/// The bit that tells a place here from a slot of the table.
pub const PLACE: u32 = 1 << 30;

#[inline(always)]
pub fn slot(place: u32) -> Option<&'static Shared<FlowSlot>> {
    WAITING_FLOWS.get(place)
}

/// The place that may have the flow with this hash.
#[inline(always)]
pub fn find(hash: u64) -> Option<u32> {
    let way = tags(hash)?.iter().position(|other| other.get() == tag(hash))?;
    Some(first_place(hash) + way as u32)
}

/// The place for a new flow.
#[inline(always)]
pub fn choose(hash: u64) -> u32 {
    let seen = |place| {
        let stamp = slot(place).map(Shared::stamp);
        stamp.map_or(0, |stamp| if stamp.is_busy() { u64::MAX } else { stamp.seen() })
    };
    let first = first_place(hash);
    find(hash).unwrap_or_else(|| first + u32::from(seen(first + 1) < seen(first)))
}

/// Lets [`find`] lead to a place.
#[inline(always)]
pub fn note(hash: u64, place: u32) {
    if let Some(tags) = tags(hash) {
        tags.at(place as usize).set(tag(hash));
    }
}

#[inline(always)]
fn tags(hash: u64) -> Option<&'static Shared<[u32; 2]>> {
    // A wrong tag only makes a lookup read a place, or miss it.
    WAITING_TAGS.get(first_place(hash) / 2)
}

#[inline(always)]
const fn first_place(hash: u64) -> u32 {
    PLACE | (hash as u16 as u32) << 1
}

#[inline(always)]
const fn tag(hash: u64) -> u32 {
    (hash >> u16::BITS) as u32 | 1
}
