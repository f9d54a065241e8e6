//! Answers the two commonest questions of an ingress node from a flow's first bucket, without a copy of the flow and without a
//! [trail](super::trail). If that bucket leaves a doubt, the caller asks [`super::find`].

use overlay_abi::flow_table::{WAYS, preferred_way, tag};
use overlay_abi::services::{FlowKey, state};

use super::{arrays, waiting_room};
use crate::atomic;
use crate::clock::{SECOND, since};
use crate::shared::field;

/// How far the time of a busy flow may lag. The cache of tc lets it lag as much.
const MAX_LAG: u64 = SECOND / 4;

/// The slot and generation of the backend of an established flow without NAT, which gets a packet that changes only its time.
/// `may_go_on` gets the flow's former time.
#[inline(always)]
pub fn steady_backend(key: &FlowKey, now: u64, may_go_on: impl FnOnce(u64) -> bool) -> Option<(u32, u32)> {
    let table = arrays::table()?;
    let hash = table.hash(key);
    let index = table.bucket(hash, 0);
    let (bucket, slot) = (arrays::bucket(index)?, arrays::slot(index * WAYS + preferred_way(hash))?);
    let stamp = slot.stamp();
    atomic::fence();
    let has_nat = field!(slot.flow.port).get() != 0;
    // If the flow is in another way, the caller need not wait for the bucket.
    field!(bucket.overflow).get();
    if has_nat || stamp.state() != state::ESTABLISHED || !field!(slot.key).equals(key) {
        return None;
    }
    let backend = (field!(slot.flow.backend).get(), field!(slot.flow.generation).get());
    may_go_on(stamp.seen()).then_some(())?;
    atomic::fence();
    let present = match since(stamp.seen(), now) {
        ..MAX_LAG => slot.stamp(),
        MAX_LAG..SECOND => slot.replace_stamp(stamp, stamp.seen_at(now)),
        // It may have expired.
        _ => return None,
    };
    (present == stamp).then_some(backend)
}

/// Whether it is certain that no flow has this key. `meanwhile` runs while the CPU waits for the bucket.
#[inline(always)]
pub fn is_missing(key: &FlowKey, meanwhile: impl FnOnce()) -> bool {
    let Some(table) = arrays::table() else { return false };
    let hash = table.hash(key);
    let Some(bucket) = arrays::bucket(table.bucket(hash, 0)) else { return false };
    let candidates = arrays::ways_with(bucket, tag(hash)) | field!(bucket.overflow).get();
    meanwhile();
    candidates == 0 && waiting_room::find(hash).is_none()
}
