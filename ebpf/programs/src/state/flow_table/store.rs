//! Stores flows. The lock of a key's first bucket keeps two CPUs from storing the same key twice, and the stamp of a slot keeps them
//! from writing the same entry.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use overlay_abi::flow_table::{FlowTable, PROBES, WAYS, tag};
use overlay_abi::notes::Count;
use overlay_abi::services::{Flow, FlowKey, scope};

use super::arrays;
use super::eviction;
use super::lookup::{self, Found, MAX_ATTEMPTS, MISSING, PRESENT};
use crate::atomic;
use crate::state::{cache_state, notes};

/// How often a program looks at a lock before it gives up, which takes about 0.2 ms. The holder's virtual CPU may be paused.
const MAX_SPINS: u32 = 1 << 16;

/// Stores a flow, also in the slot of a live one with its key. False if there is no slot for it.
#[inline(always)]
pub fn put(key: &FlowKey, flow: &Flow) -> bool {
    store_flow(key, flow, true)
}

/// Stores a flow unless a live one has its key. False if it was not stored.
#[inline(always)]
pub fn claim(key: &FlowKey, flow: &Flow) -> bool {
    store_flow(key, flow, false)
}

/// Whether any connection of an endpoint has got another source port since the table was made.
#[inline(always)]
pub fn has_moved_ports() -> bool {
    arrays::table().is_some_and(|table| table.padding != 0)
}

/// The steps are functions of their own, because the stack has no room for all of their data at once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn store_flow(key: *const FlowKey, flow: *const Flow, overwrites: bool) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    // Also without a slot: then the next packet must try again.
    lookup::abandon_trail();
    let Some(search) = lookup::second_search() else { return false };
    let Some(home) = arrays::table().and_then(|table| lock(table.bucket(table.hash(key), 0))) else {
        return false;
    };
    let is_stored = take_slot(key, flow, search, overwrites) && write_slot(key, flow, search);
    atomic::release(home, 0);
    is_stored
}

/// Takes the lock of a bucket, and returns it.
#[inline(always)]
fn lock(mut index: u32) -> Option<&'static mut u64> {
    let lock = &mut arrays::bucket(index)?.lock;
    if atomic::compare_exchange(lock, 0, 1) == 0 {
        return Some(lock);
    }
    // SAFETY: `try_lock` gets a pointer to `index`, which outlives the loop.
    let calls = unsafe { bpf_loop(MAX_SPINS + 1, try_lock as *mut c_void, (&raw mut index).cast(), 0) };
    (calls as u32 <= MAX_SPINS).then_some(lock)
}

/// Returns 1, which ends the loop, once it has the lock. The last call does not try, so that the number of calls tells the result.
unsafe extern "C" fn try_lock(n: u32, index: *const u32) -> i64 {
    // SAFETY: `lock` passes a valid pointer.
    let Some(bucket) = arrays::bucket(unsafe { *index }) else { return 0 };
    if n < MAX_SPINS
        && atomic::load(&bucket.lock) == 0
        && atomic::compare_exchange(&mut bucket.lock, 0, 1) == 0
    {
        return 1;
    }
    0
}

/// Locks the slot that has the key, or else one for a new flow.
#[inline(always)]
fn take_slot(key: &FlowKey, flow: &Flow, search: &mut Found, overwrites: bool) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        match lookup::look_up_flow(key, search, false) {
            MISSING => return admits() && take_new_slot(key, flow, search),
            PRESENT if !overwrites && lookup::is_live(key, search.stamp, flow.seen) => break,
            PRESENT if !search.stamp.has_flow() && !admits() => break,
            PRESENT if arrays::slot(search.slot).is_some_and(|slot| search.lock(slot)) => return true,
            _ => {}
        }
    }
    false
}

/// A table that is being handed over admits no new flows.
#[inline(always)]
fn admits() -> bool {
    arrays::table().is_some_and(|table| table.admits != 0)
}

/// Tries the slots in the order that [`eviction`] describes.
#[inline(always)]
fn take_new_slot(key: &FlowKey, flow: &Flow, search: &mut Found) -> bool {
    search.probe = 0;
    for _ in 0..PROBES * (WAYS + 1) {
        if eviction::take_oldest(search, flow.seen) {
            return true;
        } else if search.probe == PROBES {
            break;
        }
    }
    let is_taken = (0..eviction::TURNS).any(|n| eviction::take_any(key, flow, search, n));
    if !is_taken {
        notes::raise(Count::FlowsRefused);
    }
    is_taken
}

/// Writes the flow to the slot that the search has locked, and unlocks it.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn write_slot(key: *const FlowKey, flow: *const Flow, search: *const Found) -> bool {
    // SAFETY: as in `store_flow`.
    let (Some(key), Some(flow), Some(search)) = (unsafe { (key.as_ref(), flow.as_ref(), search.as_ref()) })
    else {
        return false;
    };
    let Some(slot) = arrays::slot(search.slot) else { return false };
    eviction::change_user(slot, key, flow);
    // SAFETY: all are valid, and no caller passes a part of the table. An assignment would copy through the stack.
    unsafe {
        core::ptr::copy_nonoverlapping(key, &raw mut slot.key, 1);
        core::ptr::copy_nonoverlapping(flow, &raw mut slot.flow, 1);
    }
    let Some(table) = arrays::table() else { return false };
    if slot.key.scope == scope::SAME_PORT && slot.flow.endpoint != 0 && table.padding == 0 {
        table.padding = 1;
        // Until now, direct packets were spared the lookup of such flows.
        cache_state::void_all();
    }
    // If the key stays the same, lookups must reach it all the time.
    count_overflow(table, search.hash, search.probe, 1);
    count_overflow(table, slot.hash, slot.probe, -1);
    (slot.hash, slot.probe) = (search.hash, search.probe);
    if let Some(bucket) = arrays::bucket(search.slot / WAYS) {
        let way = (search.slot % WAYS) as usize;
        (bucket.tags[way], bucket.epochs[way]) = (tag(search.hash), table.epoch());
    }
    atomic::add(&mut table.stored, 1);
    atomic::release(&mut slot.stamp.0, search.stamp.next().next().with(&slot.flow).0);
    cache_state::raise(cache_state::stores_of(search.hash));
    true
}

/// Changes the overflow of the buckets that a flow has passed before its probe.
#[inline(always)]
fn count_overflow(table: &FlowTable, hash: u64, probe: u32, change: i64) {
    for passed in 0..probe % PROBES {
        if let Some(bucket) = arrays::bucket(table.bucket(hash, passed)) {
            atomic::add(&mut bucket.overflow, change);
        }
    }
}
