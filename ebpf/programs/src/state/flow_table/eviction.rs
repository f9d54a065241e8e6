//! Chooses the place of a new flow among those of its probes. A flow is *needed* if it has neither ended nor expired, and is more than
//! an attempt. The new flow takes
//!
//! 1. an unused place, or one whose flow is not needed and has had its time;
//! 2. any place whose flow is not needed;
//! 3. a place of a user with more than its share, if its own user has less; otherwise one of its own user.
//!
//! A new flow that finds no place is not stored. So neither a container with many connections nor a flood of packets ends the
//! connections of others.

use core::arch::asm;

use overlay_abi::flow_table::{FlowBucket, FlowPlace, FlowTable, PROBES, Stamp, WAYS, preferred_way};
use overlay_abi::services::{Flow, FlowKey, share, state};

use super::arrays;
use super::lookup::{self, Found};
use crate::{atomic, maps};

/// The age in epochs from which a flow has had its time. Before, fewer new flows than a sixteenth of the table may have come, and an
/// attempt may still get its answer.
const OLD_AGE: u64 = 3;
/// The age from which a flow leaves the way that a new one prefers, although others are older.
const PREFERRED_AGE: u64 = 5;

/// Locks the preferred place of the search's probe, an unused one, or the oldest one. A flow that stays counts as young again, and the search moves on
/// when all flows of the bucket are young.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn take_oldest(search: *mut Found, now: u64) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let (Some(search), Some(table)) = (unsafe { search.as_mut() }, arrays::table()) else { return false };
    let index = table.bucket(search.hash, search.probe);
    let Some(bucket) = arrays::bucket(index) else { return false };
    let Some(way) = choose_way(bucket, preferred_way(search.hash), table.epoch()) else {
        search.probe += 1;
        return false;
    };
    let Some(place) = search.visit(index * WAYS + way) else { return false };
    let has_room = table.stored < u64::from(table.size);
    if lookup::is_live(place.key.protocol, search.stamp, now) && (has_room || is_in_use(place, search.stamp))
    {
        bucket.epochs[(search.place % WAYS) as usize] = table.epoch();
        return false;
    }
    search.lock(place)
}

#[inline(always)]
fn choose_way(bucket: &FlowBucket, preferred: u32, epoch: u8) -> Option<u32> {
    let age = |way: usize| u64::from(epoch.wrapping_sub(bucket.epochs[way]));
    if bucket.tags[preferred as usize] == 0 || age(preferred as usize) >= PREFERRED_AGE {
        return Some(preferred);
    }
    let unused = arrays::ways_with(bucket, 0);
    if unused != 0 {
        return Some(arrays::first(unused).0);
    }
    let ranked = |way: usize| age(way) << 3 | way as u64;
    let oldest = (0..WAYS as usize).map(ranked).fold(0, larger);
    (oldest >> 3 >= OLD_AGE).then_some(oldest as u32 % WAYS)
}

/// The larger of two small numbers, without a branch: the CPU would guess wrong, and the verifier would follow each.
#[inline(always)]
fn larger(one: u64, other: u64) -> u64 {
    let difference = one.wrapping_sub(other);
    let mut is_less = (difference.cast_signed() >> 63).cast_unsigned();
    // SAFETY: this does nothing. But the compiler no longer sees a comparison.
    unsafe { asm!("{0} = {0}", inout(reg) is_less, options(nomem, nostack, pure)) };
    one.wrapping_sub(difference & is_less)
}

/// Locks place `n` of all that a new flow may have. The numbers go round twice, and only the second round evicts.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn take_any(key: *const FlowKey, flow: *const Flow, search: *mut Found, n: u32) -> bool {
    // SAFETY: as in `take_oldest`.
    let (Some(key), Some(flow), Some(search)) = (unsafe { (key.as_ref(), flow.as_ref(), search.as_mut()) })
    else {
        return false;
    };
    let Some(table) = arrays::table() else { return false };
    search.probe = n / WAYS % PROBES;
    let Some(place) = search.visit(table.bucket(search.hash, search.probe) * WAYS + n % WAYS) else {
        return false;
    };
    if !lookup::is_live(place.key.protocol, search.stamp, flow.seen) || !is_in_use(place, search.stamp) {
        return search.lock(place);
    }
    let evicts = n >= PROBES * WAYS && may_evict(table, key, flow, place) && search.lock(place);
    if evicts && let Some(share) = arrays::share(user_of(place)) {
        atomic::add(&mut share.evicted, 1);
    }
    evicts
}

/// Whether a live flow is needed.
#[inline(always)]
fn is_in_use(place: &FlowPlace, stamp: Stamp) -> bool {
    let endpoint = place.flow.endpoint;
    stamp.state() == state::ESTABLISHED && (endpoint == 0 || maps::endpoint(endpoint).is_some())
}

/// Whether a new flow may take a place whose flow is needed. A connection that a client outside has only attempted takes none.
#[inline(always)]
fn may_evict(table: &FlowTable, key: &FlowKey, flow: &Flow, place: &FlowPlace) -> bool {
    if flow.endpoint == 0 && flow.state != state::ESTABLISHED {
        return false;
    }
    let user = share::of_flow(key, flow.endpoint);
    if has_share(table, user) { user == user_of(place) } else { has_share(table, user_of(place)) }
}

#[inline(always)]
const fn user_of(place: &FlowPlace) -> u32 {
    share::of_flow(&place.key, place.flow.endpoint)
}

/// Whether a user has all places of its share, or more.
#[inline(always)]
fn has_share(table: &FlowTable, user: u32) -> bool {
    let size = u64::from(table.size);
    let allowed = if user < share::ENDPOINTS { size / 4 } else { size / 2 / table.endpoints.max(1) };
    arrays::share(user).is_some_and(|share| share.places >= allowed)
}

/// Counts that a new flow takes the place, which the caller has locked.
#[inline(always)]
pub fn change_user(place: &FlowPlace, key: &FlowKey, flow: &Flow) {
    let (is_used, former, user) = (place.key.scope != 0, user_of(place), share::of_flow(key, flow.endpoint));
    if is_used && former == user {
        return;
    }
    count_places(user, 1);
    if is_used {
        count_places(former, -1);
    }
}

#[inline(always)]
fn count_places(user: u32, change: i64) {
    let Some(share) = arrays::share(user) else { return };
    let before = atomic::add(&mut share.places, change);
    if user >= share::ENDPOINTS
        && (before == 0 || before.wrapping_add_signed(change) == 0)
        && let Some(table) = arrays::table()
    {
        atomic::add(&mut table.endpoints, change);
    }
}
