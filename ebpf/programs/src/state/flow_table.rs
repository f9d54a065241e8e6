//! The flow table, and who may keep how many flows in it.
//!
//! While the table has room, everybody may use it. When it is full, each new flow takes the place of an old one. FLOW_QUEUE has the
//! places of all flows, oldest first. The first one goes that nobody needs. If there is none among the oldest and a sample of the others, a user with less than
//! its share takes the place of one with more, and all others one of their own. A new flow that finds no place is not stored. So
//! neither a container with many connections nor a flood of packets ends the connections of others.

use aya_ebpf::bindings::{BPF_EXIST, BPF_F_MMAPABLE, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, PerCpuArray};
use overlay_abi::map::{FLOW_SHARES_SIZE, MIN_FLOWS};
use overlay_abi::services::{Flow, FlowKey, FlowPlace, FlowShare, FlowTable, share, state};

use super::flow;
use crate::atomic::add;
use crate::maps;

#[map]
static FLOW_QUEUE: Array<FlowPlace> = Array::pinned(MIN_FLOWS, 0);
#[map]
static FLOW_TABLE: Array<FlowTable> = Array::pinned(1, 0);
#[map]
static FLOW_SHARES: Array<FlowShare> = Array::pinned(FLOW_SHARES_SIZE, BPF_F_MMAPABLE);
#[map]
static FLOWS_REFUSED: Array<u64> = Array::with_max_entries(1, 0);

/// The flow that is about to be stored. A global function takes no references that could be a map's key.
struct NewFlow {
    key: FlowKey,
    flow: Flow,
}

#[map]
static NEW_FLOW: PerCpuArray<NewFlow> = PerCpuArray::with_max_entries(1, 0);

/// How many places a new flow tries.
const TRIES: u32 = 128;
/// The first try that skips places.
const FIRST_SKIPPING: u32 = 16;
/// The first try that may end a connection.
const FIRST_EVICTING: u32 = 64;

/// Stores a flow. It is not stored if there is no place or no memory for it.
#[inline(always)]
pub fn put(key: &FlowKey, flow: &Flow) {
    // With this copy, the caller needs none on its stack.
    if !claim(key, flow)
        && let Some(new) = new_flow()
    {
        overwrite(key, &new.flow);
    }
}

/// Stores a flow in the place of the one with its key, if there is one.
#[inline(always)]
pub fn overwrite(key: &FlowKey, flow: &Flow) {
    maps::write_flow(key, flow, BPF_EXIST);
}

/// Stores a flow unless its key is taken. False if it was not stored.
#[inline(always)]
pub fn claim(key: &FlowKey, flow: &Flow) -> bool {
    let Some(new) = new_flow() else { return false };
    // SAFETY: all are valid, and no caller passes the new flow itself. An assignment would copy through the stack.
    unsafe {
        core::ptr::copy_nonoverlapping(key, &raw mut new.key, 1);
        core::ptr::copy_nonoverlapping(flow, &raw mut new.flow, 1);
    }
    claim_new_flow()
}

/// Stores a flow in the place of an expired one, if there is such. False if it was not stored.
#[inline(always)]
pub fn replace(key: &FlowKey, flow: &Flow) -> bool {
    maps::delete_flow(key);
    claim(key, flow)
}

/// See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn claim_new_flow() -> bool {
    let Some(NewFlow { key, flow }) = new_flow() else { return false };
    let (key, flow): (&_, &_) = (key, flow);
    if !maps::write_flow(key, flow, BPF_NOEXIST) {
        return false;
    }
    let is_placed = (0..TRIES).any(|n| try_place(n));
    if !is_placed {
        maps::delete_flow(key);
        count_refusal();
    }
    is_placed
}

/// A table without places is being handed over, and not full.
#[inline(always)]
fn count_refusal() {
    if table().is_some_and(|table| table.size != 0)
        && let Some(refused) = FLOWS_REFUSED.get_ptr_mut(0)
    {
        // SAFETY: the memory is the map's.
        add(unsafe { &mut *refused }, 1);
    }
}

/// Takes the next place for the new flow, unless the flow there stays. Returns whether it did.
///
/// See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn try_place(n: u32) -> bool {
    let (Some(NewFlow { key, flow }), Some(table)) = (new_flow(), table()) else { return false };
    let Some(place) = next_place(table, n) else { return false };
    let is_other = place.key != *key;
    if is_other && is_needed(place, flow.seen) {
        if n < FIRST_EVICTING || !may_evict(table, key, flow, place) {
            return false;
        }
        if let Some(share) = share(place) {
            add(&mut share.evicted, 1);
        }
    }
    if is_other {
        maps::delete_flow(&place.key);
    }
    release(table, place);
    // SAFETY: both are valid, and in different maps.
    unsafe { core::ptr::copy_nonoverlapping(key, &raw mut place.key, 1) };
    place.endpoint = flow.endpoint;
    occupy(table, place);
    true
}

/// The place for try `n`. No other program gets the same one until the queue has gone round.
#[inline(always)]
fn next_place(table: &mut FlowTable, n: u32) -> Option<&'static mut FlowPlace> {
    // The compiler takes the size for changed after the addition.
    let size = table.size;
    if size == 0 {
        return None;
    }
    let index = add(&mut table.next, step(size, n).cast_signed()) % size;
    // SAFETY: the memory is the map's, and any bytes are a valid place.
    FLOW_QUEUE.get_ptr_mut(index as u32).map(|place| unsafe { &mut *place })
}

/// How far the queue moves on after try `n`. Connections that began together have places beside each other. Steps that double
/// pass any number of them, and then sample the whole table before a connection is ended.
#[inline(always)]
fn step(size: u64, n: u32) -> u64 {
    if n < FIRST_SKIPPING || n >= FIRST_EVICTING { 1 } else { (1 << (n - FIRST_SKIPPING)).min(size / 32 + 1) }
}

/// Whether somebody needs the flow in this place: it has neither ended nor expired, and is more than an attempt.
#[inline(always)]
fn is_needed(place: &FlowPlace, now: u64) -> bool {
    let Some(flow) = flow::find(&place.key, now) else { return false };
    flow.state == state::ESTABLISHED && (place.endpoint == 0 || maps::endpoint(place.endpoint).is_some())
}

/// Whether a new flow may take a place whose flow is needed. Users who have their whole share may only take their own places, and the
/// others those of such users. A connection that a client outside has only attempted takes none.
#[inline(always)]
fn may_evict(table: &FlowTable, key: &FlowKey, flow: &Flow, place: &FlowPlace) -> bool {
    if flow.endpoint == 0 && flow.state != state::ESTABLISHED {
        return false;
    }
    let user = share::of_flow(key, flow.endpoint);
    if has_share(table, user, flow.endpoint) {
        user == place.share()
    } else {
        has_share(table, place.share(), place.endpoint)
    }
}

/// Whether a user has all places of its share, or more.
#[inline(always)]
fn has_share(table: &FlowTable, user: u32, endpoint: u32) -> bool {
    let allowed = if endpoint == 0 { table.size / 4 } else { table.size / 2 / table.endpoints.max(1) };
    FLOW_SHARES.get(user).is_some_and(|share| share.places >= allowed)
}

#[inline(always)]
fn occupy(table: &mut FlowTable, place: &FlowPlace) {
    if let Some(share) = share(place)
        && add(&mut share.places, 1) == 0
        && place.endpoint != 0
    {
        add(&mut table.endpoints, 1);
    }
}

#[inline(always)]
fn release(table: &mut FlowTable, place: &FlowPlace) {
    if place.key.scope != 0
        && let Some(share) = share(place)
        && add(&mut share.places, -1) == 1
        && place.endpoint != 0
    {
        add(&mut table.endpoints, -1);
    }
}

#[inline(always)]
fn new_flow() -> Option<&'static mut NewFlow> {
    // SAFETY: no other program runs on this CPU until this one ends.
    NEW_FLOW.get_ptr_mut(0).map(|new| unsafe { &mut *new })
}

#[inline(always)]
fn table() -> Option<&'static mut FlowTable> {
    // SAFETY: the memory is the map's, and any bytes are a valid table.
    FLOW_TABLE.get_ptr_mut(0).map(|table| unsafe { &mut *table })
}

/// The share of the place's user.
#[inline(always)]
fn share(place: &FlowPlace) -> Option<&'static mut FlowShare> {
    // SAFETY: the memory is the map's, and any bytes are a valid share.
    FLOW_SHARES.get_ptr_mut(place.share()).map(|share| unsafe { &mut *share })
}
