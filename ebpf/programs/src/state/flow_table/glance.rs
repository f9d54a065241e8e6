//! Answers the two commonest questions of an ingress node from a flow's first bucket, without a copy of the flow and without a
//! [trail](super::trail). If that bucket leaves a doubt, the caller asks [`super::find`].

use overlay_abi::flow_table::{Stamp, WAYS, preferred_way, tag};
use overlay_abi::services::{FlowKey, state};

use super::{arrays, waiting_room};
use crate::atomic;
use crate::clock::{SECOND, since};

/// How far the time of a busy flow may lag. The cache of tc lets it lag as much.
const MAX_LAG: u64 = SECOND / 4;

/// The slot and generation of the backend of an established flow without NAT, which gets a packet that changes only its time.
#[inline(always)]
pub fn steady_backend(key: &FlowKey, now: u64) -> Option<(u32, u32)> {
    let table = arrays::table()?;
    let hash = table.hash(key);
    let index = table.bucket(hash, 0);
    let (bucket, slot) = (arrays::bucket(index)?, arrays::slot(index * WAYS + preferred_way(hash))?);
    let stamp = Stamp(atomic::load(&slot.stamp.0));
    atomic::fence();
    let has_nat = slot.flow.port != 0;
    // If the flow is in another way, the caller need not wait for the bucket.
    atomic::load(&bucket.overflow);
    if has_nat || stamp.state() != state::ESTABLISHED || !slot.key.equals_by_words(key) {
        return None;
    }
    let backend = (slot.flow.backend, slot.flow.generation);
    atomic::fence();
    let present = match since(stamp.seen(), now) {
        ..MAX_LAG => atomic::load(&slot.stamp.0),
        MAX_LAG..SECOND => atomic::compare_exchange(&mut slot.stamp.0, stamp.0, stamp.seen_at(now).0),
        // It may have expired.
        _ => return None,
    };
    (present == stamp.0).then_some(backend)
}

/// Whether it is certain that no flow has this key. `meanwhile` runs while the CPU waits for the bucket.
#[inline(always)]
pub fn is_missing(key: &FlowKey, meanwhile: impl FnOnce()) -> bool {
    let Some(table) = arrays::table() else { return false };
    let hash = table.hash(key);
    let Some(bucket) = arrays::bucket(table.bucket(hash, 0)) else { return false };
    let candidates = arrays::ways_with(bucket, tag(hash)) | bucket.overflow;
    meanwhile();
    candidates == 0 && waiting_room::find(hash).is_none()
}
