//! Stores flows. The lock of a key's first bucket keeps two CPUs from storing the same key twice, and the stamp of a slot keeps them
//! from writing the same entry.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use overlay_abi::flow_table::{Expected, FlowSlot, FlowTable, PROBES, WAYS, tag};
use overlay_abi::notes::Count;
use overlay_abi::services::{Flow, FlowKey, scope, state};

use super::lookup::{self, Found, MAX_ATTEMPTS, MISSING, PRESENT};
use super::{arrays, eviction, tasks, trail, waiting_room};
use crate::clock::since;
use crate::shared::{Shared, field};
use crate::state::{cache_state, choice, notes};

/// How often a program looks at a lock before it gives up, which takes about 0.2 ms. The holder's virtual CPU may be paused.
const MAX_SPINS: u32 = 1 << 16;

/// Stores a flow, also in the slot of a live one with its key. In a full table, it goes to the waiting room. False if it was not stored.
#[inline(always)]
pub fn put(key: &FlowKey, flow: &Flow) -> bool {
    store_flow(key, flow, true, Expected::NOTHING)
}

/// Stores the flow that [`lookup::find`] has returned last, with the changes that its caller has made to the copy.
#[inline(always)]
pub fn put_found(key: &FlowKey) -> bool {
    // SAFETY: storing needs no lookup of that kind.
    unsafe { lookup::draft() }.is_some_and(|flow| put(key, flow))
}

/// Stores a flow of another table, as [`put`] does.
#[inline(always)]
pub fn carry(key: &FlowKey, flow: &Flow) -> bool {
    store_flow(key, flow, true, Expected::UNKNOWN)
}

/// Stores a flow unless a live one has its key. False if it was not stored.
#[inline(always)]
pub fn claim(key: &FlowKey, flow: &Flow) -> bool {
    store_flow(key, flow, false, Expected::NOTHING)
}

/// Whether any connection of an endpoint has got another source port since the table was made.
#[inline(always)]
pub fn has_moved_ports() -> bool {
    arrays::table().is_some_and(|table| field!(table.padding).get() != 0)
}

/// The steps are functions of their own, because the stack has no room for all of their data at once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn store_flow(key: *const FlowKey, flow: *const Flow, overwrites: bool, expected: u32) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    // Also without a slot: then the next packet must try again.
    lookup::abandon_trail();
    // SAFETY: no flow is stored while another one is, and no kept key outlasts its lookup.
    let Some(search) = (unsafe { lookup::second_search() }) else { return false };
    search.expected = Expected([expected; 2]);
    let Some(home) = arrays::table().and_then(|table| lock(table.bucket(table.hash(key), 0))) else {
        return false;
    };
    let is_stored = take_slot(key, flow, search, overwrites) && write_slot(key, flow, search);
    home.release(0);
    if is_stored && search.is_waiting() {
        tasks::add_task(search, tasks::NEW);
    }
    is_stored
}

/// Moves a flow from the waiting room to the table, if it may have a slot there. `waiting` is a result of [`lookup::reread`].
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn admit_flow(waiting: *mut Found, is_proven: bool) -> bool {
    // SAFETY: as in `store_flow`. No flow is stored while another one is, and no kept key outlasts its lookup.
    let (Some(waiting), Some(search)) = (unsafe { waiting.as_mut() }, unsafe { lookup::second_search() })
    else {
        return false;
    };
    let Some(home) = arrays::table().and_then(|table| lock(table.bucket(waiting.hash, 0))) else {
        return false;
    };
    let Found { key, flow, .. } = &*waiting;
    search.expected = waiting.expected;
    // Another CPU may have moved or replaced it.
    let is_moved = admits()
        && lookup::look_up_flow(key, search, false) == PRESENT
        && search.is_waiting()
        && search.stamp.is_unchanged_in(waiting.stamp)
        && (0..eviction::SLOTS).any(|n| eviction::take_any(key, flow, search, n, is_proven))
        && write_slot(key, flow, search);
    if is_moved {
        waiting.delete();
    }
    home.release(0);
    is_moved
}

/// Takes the lock of a bucket, and returns it.
#[inline(always)]
fn lock(mut index: u32) -> Option<&'static Shared<u64>> {
    let lock = arrays::bucket(index).map(|bucket| field!(bucket.lock))?;
    if lock.compare_exchange(0, 1) == 0 {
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
    if n < MAX_SPINS && field!(bucket.lock).get() == 0 && field!(bucket.lock).compare_exchange(0, 1) == 0 {
        return 1;
    }
    0
}

/// Locks the slot that has the key, or else one for a new flow.
#[inline(always)]
fn take_slot(key: &FlowKey, flow: &Flow, search: &mut Found, overwrites: bool) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        match lookup::look_up_flow(key, search, false) {
            MISSING => return admits() && take_new_slot(flow, search),
            PRESENT if !overwrites && lookup::is_live(key, search.stamp, flow.seen) => break,
            PRESENT if !search.stamp.has_flow() && !admits() => break,
            PRESENT => {
                let Some(slot) = arrays::slot_or_place(search.slot) else { break };
                if flow.state != state::SYN && lookup::is_live(key, search.stamp, flow.seen) {
                    search.expected = slot.expected().get();
                }
                if search.lock(slot) {
                    return true;
                }
            }
            _ => {}
        }
    }
    false
}

/// A table that is being handed over admits no new flows.
#[inline(always)]
fn admits() -> bool {
    arrays::table().is_some_and(|table| field!(table.admits).get() != 0)
}

/// Locks a slot that nobody needs, or else a place in the waiting room.
#[inline(always)]
fn take_new_slot(flow: &Flow, search: &mut Found) -> bool {
    search.probe = 0;
    // The verifier follows each turn of the loop, so it has only one exit.
    let has_ended = (0..PROBES * (WAYS + 1)).any(|_| eviction::take_oldest(search, flow.seen));
    has_ended && search.probe < PROBES || take_place(search, flow.seen)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn take_place(search: *mut Found, now: u64) -> bool {
    // SAFETY: as in `store_flow`.
    let Some(search) = (unsafe { search.as_mut() }) else { return false };
    let Some(slot) = search.visit_any(waiting_room::choose(search.hash)) else { return false };
    if search.stamp.has_flow()
        && !state::has_ended(search.stamp.state())
        && since(search.stamp.seen(), now) < eviction::ANSWER_TIME
        && !choice::only_names_backend(&slot.class(), field!(slot.flow.port).get())
    {
        notes::raise(Count::FlowsDisplaced);
    }
    search.lock(slot)
}

/// Writes the flow to the slot that the search has locked, and unlocks it.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn write_slot(key: *const FlowKey, flow: *const Flow, search: *mut Found) -> bool {
    // SAFETY: as in `store_flow`.
    let (Some(key), Some(flow), Some(search)) = (unsafe { (key.as_ref(), flow.as_ref(), search.as_mut()) })
    else {
        return false;
    };
    let Some(slot) = arrays::slot_or_place(search.slot) else { return false };
    if !search.is_waiting() {
        eviction::change_user(slot, key, flow);
    }
    field!(slot.key).copy_from(key);
    field!(slot.flow).copy_from(flow);
    search.stamp = search.stamp.next().next().with(flow);
    let Some(table) = arrays::table() else { return false };
    if field!(slot.key.scope).get() == scope::SAME_PORT
        && field!(slot.flow.endpoint).get() != 0
        && field!(table.padding).get() == 0
    {
        field!(table.padding).set(1);
        // Until now, direct packets were spared the lookup of such flows.
        cache_state::void_all();
    }
    if search.is_waiting() {
        waiting_room::note(search.hash, search.slot);
    } else {
        enter_in_buckets(table, slot, search);
    }
    field!(slot.hash).set(search.hash);
    slot.expected().set(search.expected);
    let may_be_missed = trail::may_be_missing(field!(slot.key.scope).get());
    field!(slot.stamp.0).release(search.stamp.0);
    if may_be_missed {
        cache_state::raise(cache_state::stores_of(search.hash));
    }
    true
}

/// Lets lookups reach the search's slot in place of the flow that it had.
#[inline(always)]
fn enter_in_buckets(table: &Shared<FlowTable>, slot: &Shared<FlowSlot>, search: &Found) {
    // If the key stays the same, lookups must reach it all the time.
    count_overflow(table, search.hash, search.probe, 1);
    count_overflow(table, field!(slot.hash).get(), field!(slot.probe).get(), -1);
    field!(slot.probe).set(search.probe);
    if let Some(bucket) = arrays::bucket(search.slot / WAYS) {
        field!(bucket.tags).at(search.slot as usize).set(tag(search.hash));
        field!(bucket.epochs).at(search.slot as usize).set(table.epoch());
    }
    field!(table.stored).add(1);
}

/// Changes the overflow of the buckets that a flow has passed before its probe.
#[inline(always)]
fn count_overflow(table: &Shared<FlowTable>, hash: u64, probe: u32, change: i64) {
    for passed in 0..probe % PROBES {
        if let Some(bucket) = arrays::bucket(table.bucket(hash, passed)) {
            field!(bucket.overflow).add(change);
        }
    }
}
