//! Finds flows. Another CPU may give a flow's slot to a new one at any moment. So callers get a copy that is known to be whole, and
//! their changes reach the table only while the slot still has that flow.

use core::mem::offset_of;
use core::ops::Deref;

use overlay_abi::Idle;
use overlay_abi::cache::Decision;
use overlay_abi::flow_table::{Expected, FlowSlot, FlowTable, PROBES, Stamp, WAYS, preferred_way, tag};
use overlay_abi::services::{Flow, FlowKey, scope, state};
use overlay_packet::ip;

use super::trail::Trail;
use super::{arrays, waiting_room};
use crate::clock::{SECOND, since};
use crate::scratch::{FIRST_SEARCH, Part, SECOND_SEARCH, THIRD_SEARCH};
use crate::shared::{Shared, field};
use crate::{atomic, maps};

/// The steps of a lookup: one for each bucket, and one for each further entry with the same tag in a bucket. The rest wait for a
/// program that writes the entry.
const MAX_STEPS: u32 = 23;
/// How often a change is tried while other CPUs change the same flow.
pub const MAX_ATTEMPTS: u32 = 4;

/// Results of [`look_up_flow`].
pub const MISSING: u32 = 0;
pub const PRESENT: u32 = 1;
pub const UNDECIDED: u32 = 2;

/// A copy of a flow, and how far the search for it has come.
#[repr(C)]
pub struct Found {
    pub flow: Flow,
    /// The stamp that the slot had.
    pub(super) stamp: Stamp,
    pub(super) hash: u64,
    /// The ways of the present probe that have another key, as [`arrays::ways_with`] has them.
    others: u64,
    pub(super) probe: u32,
    pub(super) slot: u32,
    /// The lookups for the present packet. Only the search of [`find`] notes any.
    pub trail: Trail,
    /// The best slot so far, if a new flow must evict another.
    pub(super) victim: Victim,
    /// The last four slots that this CPU has taken in a full table, by their lowest 16 bits.
    pub(super) latest: u64,
    /// What a flow that is being stored begins with.
    pub(super) expected: Expected,
    /// The key, in the result of [`reread`]. Other searches have room for another one here.
    pub key: FlowKey,
}

/// A slot that a new flow may take from another.
#[repr(C)]
pub(super) struct Victim {
    /// The flow with the highest number goes. It is 0 while there is none.
    pub order: u64,
    pub stamp: Stamp,
    pub probe: u32,
    pub slot: u32,
    /// How many recent flows the search has passed.
    pub recent: u32,
}

/// The first search has the result of [`find`]. The second is that of a program that stores a flow, and the third that of [`reread`].
#[inline(always)]
fn of_this_cpu<const START: usize, const END: usize>(search: Part<START, END>) -> Option<*mut Found> {
    search.pointer()
}

/// Lends out the trail of the calls of [`find`]. It is a part of that function's result, which so ends here.
#[inline(always)]
fn with_trail<T>(use_it: impl FnOnce(&mut Trail) -> T) -> Option<T> {
    // SAFETY: zeros are a valid trail, and the callers of `find` have promised not to use its result after this.
    of_this_cpu(FIRST_SEARCH).map(|found| use_it(unsafe { &mut (*found).trail }))
}

/// Begins to note the lookups for the present packet.
#[inline(always)]
pub fn start_trail() {
    with_trail(Trail::start);
}

/// Keeps the decision on the present packet out of the cache.
#[inline(always)]
pub fn abandon_trail() {
    with_trail(Trail::abandon);
}

/// Makes the slow path see a packet of the present connection in each period, see [`Decision::is_brief`].
#[inline(always)]
pub fn shorten_trail() {
    with_trail(|trail| trail.is_brief = true);
}

/// Copies the trail into a decision. False if that may not be kept.
#[inline(always)]
pub fn complete_trail(decision: &mut Decision) -> bool {
    with_trail(|trail| trail.complete(decision)) == Some(true)
}

/// Room for a search that leaves the result of [`find`] as it is.
///
/// # Safety
/// Every call returns the same memory. No earlier result of this function or of [`keep`] may be used afterwards.
#[inline(always)]
pub unsafe fn second_search<'a>() -> Option<&'a mut Found> {
    // SAFETY: zeros are a valid search, and the caller vouches for the earlier results.
    unsafe { SECOND_SEARCH.get() }
}

/// A copy of the flow in a slot and of its key, if the slot still has this version. No other search overwrites it.
///
/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
pub unsafe fn reread<'a>(index: u32, version: u32) -> Option<&'a mut Found> {
    // SAFETY: as in `second_search`.
    let found = unsafe { THIRD_SEARCH.get::<Found>() }?;
    let slot = found.visit_any(index)?;
    field!(slot.key).copy_to(&mut found.key);
    (found.hash, found.expected) = (field!(slot.hash).get(), slot.expected().get());
    (found.copy(slot) && found.stamp.has_flow() && found.stamp.is_unchanged_in(Stamp(version.into())))
        .then_some(found)
}

/// Room for a flow that is about to be stored. It has the flow of the latest result of [`find`], which so ends here.
///
/// # Safety
/// The result must not be used after the next lookup, or the next call of this function.
#[inline(always)]
pub unsafe fn draft<'a>() -> Option<&'a mut Flow> {
    // SAFETY: zeros are a valid flow, and the callers vouch for the earlier results.
    of_this_cpu(FIRST_SEARCH).map(|found| unsafe { &mut (*found).flow })
}

/// Keeps a key until the next call, for a caller whose stack has no room for it.
#[inline(always)]
pub fn keep(key: FlowKey) -> Option<&'static FlowKey> {
    // SAFETY: zeros are a valid key. A second search lasts only while a flow is stored, and each key is used for one lookup.
    let room = unsafe { &mut (*of_this_cpu(SECOND_SEARCH)?).key };
    // An assignment of the whole key would copy through the stack.
    (room.source, room.destination) = (key.source.copy_by_words(), key.destination.copy_by_words());
    (room.source_port, room.destination_port, room.vni) = (key.source_port, key.destination_port, key.vni);
    (room.protocol, room.scope) = (key.protocol, key.scope);
    Some(room)
}

/// A copy of the flow with this key, unless it has expired.
///
/// # Safety
/// Each CPU has room for one such copy, which also holds the trail. So the result must not be used after the next call that finds,
/// drafts, stores or deletes a flow by its key, or that touches the trail.
#[inline(always)]
pub unsafe fn find<'a>(key: &FlowKey, now: u64) -> Option<&'a mut Found> {
    // SAFETY: the caller has promised the same.
    unsafe { find_expecting(key, now, true) }
}

/// As [`find`], for a caller that knows whether the flow is likely to be there.
///
/// # Safety
/// As for [`find`].
#[inline(always)]
pub unsafe fn find_expecting<'a>(key: &FlowKey, now: u64, is_likely: bool) -> Option<&'a mut Found> {
    // SAFETY: zeros are a valid search, and the callers vouch for the earlier results.
    let found = unsafe { FIRST_SEARCH.get::<Found>() }?;
    (look_up_flow(key, found, is_likely) == PRESENT && is_live(key, found.stamp, now)).then_some(found)
}

#[inline(always)]
pub fn delete(key: &FlowKey) {
    // SAFETY: as in `find_expecting`.
    if let Some(found) = unsafe { FIRST_SEARCH.get() }
        && look_up_flow(key, found, true) == PRESENT
    {
        found.delete();
    }
}

impl Found {
    /// Moves the search to a slot. What is read of it holds only if its stamp stays the same.
    #[inline(always)]
    pub(super) fn visit(&mut self, index: u32) -> Option<&'static Shared<FlowSlot>> {
        self.slot = index;
        arrays::slot(index).inspect(|slot| self.read_stamp(slot))
    }

    /// Moves the search to a slot, or to a place in the waiting room.
    #[inline(always)]
    pub(super) fn visit_any(&mut self, index: u32) -> Option<&'static Shared<FlowSlot>> {
        self.slot = index;
        arrays::slot_or_place(index).inspect(|slot| self.read_stamp(slot))
    }

    #[inline(always)]
    fn read_stamp(&mut self, slot: &Shared<FlowSlot>) {
        self.stamp = slot.stamp();
        atomic::fence();
    }

    /// Copies the flow of the visited slot. False if a program has written the slot meanwhile.
    #[inline(always)]
    fn copy(&mut self, slot: &Shared<FlowSlot>) -> bool {
        field!(slot.flow).copy_to(&mut self.flow);
        atomic::fence();
        self.stamp.apply(&mut self.flow);
        self.stamp.is_unchanged_in(slot.stamp())
    }

    #[inline(always)]
    pub const fn is_waiting(&self) -> bool {
        self.slot & waiting_room::PLACE != 0
    }

    /// The sequence number that is [`Expected`] of the server, or of the client.
    #[inline(always)]
    pub fn expected(&self, of_server: bool) -> u32 {
        let Some(Expected([client, server])) =
            arrays::slot_or_place(self.slot).map(|slot| slot.expected().get())
        else {
            return Expected::NOTHING;
        };
        if of_server { server } else { client }
    }

    /// Changes that number. If another flow has just taken the slot, its next packet corrects it.
    #[inline(always)]
    pub fn expect(&self, of_server: bool, sequence: u32) {
        if let Some(slot) = arrays::slot_or_place(self.slot) {
            slot.expect(of_server, sequence);
        }
    }

    /// Whether the backend sees another port than the client's, if this is a flow of replies.
    #[inline(always)]
    pub fn has_changed_port(&self) -> bool {
        let is_by_snat = |slot: &Shared<FlowSlot>| {
            field!(slot.key.scope).get() == scope::SNAT_REPLY
                && field!(slot.key.destination_port).get() != self.port
        };
        self.client_port != 0 || arrays::slot_or_place(self.slot).is_some_and(is_by_snat)
    }

    #[inline(always)]
    pub fn set_state(&mut self, state: u8, seen: u64) {
        (self.flow.state, self.flow.seen) = (state, seen);
        self.save();
    }

    /// Locks the slot for writing. False if its stamp has changed, or another program writes it.
    #[inline(always)]
    pub(super) fn lock(&self, slot: &Shared<FlowSlot>) -> bool {
        !self.stamp.is_busy() && slot.replace_stamp(self.stamp, self.stamp.next()) == self.stamp
    }

    /// Writes the copy's time, state and held resets to the table. Other fields change only by [`super::put`].
    #[inline(always)]
    pub fn save(&mut self) {
        let stamp = self.stamp.with(&self.flow);
        if stamp != self.stamp {
            change_stamp(self, stamp.0);
        }
    }

    /// Changes the flow's time or state, and starts again if another CPU has been faster. So both FINs count, also if they come at
    /// the same moment. Returns whether the table has changed.
    #[inline(always)]
    pub fn update(&mut self, change: impl Fn(&mut Flow)) -> bool {
        let Some(slot) = arrays::slot_or_place(self.slot) else { return false };
        for _ in 0..MAX_ATTEMPTS {
            change(&mut self.flow);
            let stamp = self.stamp.with(&self.flow);
            if stamp == self.stamp {
                break;
            }
            let present = slot.replace_stamp(self.stamp, stamp);
            if present == self.stamp {
                self.stamp = stamp;
                return true;
            }
            if !self.stamp.is_unchanged_in(present) || !present.has_flow() {
                break;
            }
            self.stamp = present;
            present.apply(&mut self.flow);
        }
        false
    }

    /// The flow's [scope](FlowKey::scope), if it still has its slot.
    #[inline(always)]
    pub fn scope(&self) -> u8 {
        arrays::slot_or_place(self.slot).map_or(0, |slot| field!(slot.key.scope).get())
    }

    #[inline(always)]
    pub fn delete(&mut self) {
        change_stamp(self, self.stamp.without_flow().0);
    }
}

impl Deref for Found {
    type Target = Flow;

    #[inline(always)]
    fn deref(&self) -> &Flow {
        &self.flow
    }
}

/// Whether a slot with this stamp has a flow that has not expired.
#[inline(always)]
pub fn is_live(key: &FlowKey, stamp: Stamp, now: u64) -> bool {
    // No timeout is shorter than a second.
    let idle = since(stamp.seen(), now);
    stamp.has_flow() && (idle < SECOND || idle < idle_timeout(key, stamp))
}

/// How long a flow in this state lives without a packet.
#[inline(always)]
fn idle_timeout(key: &FlowKey, stamp: Stamp) -> u64 {
    let field = match (key.protocol, stamp.plain_state()) {
        (ip::protocol::TCP, state::SYN) => offset_of!(Idle, syn),
        (ip::protocol::TCP, state::ESTABLISHED | state::DOUBTED) => offset_of!(Idle, established),
        (ip::protocol::TCP, state::FIN | state::RST)
            if stamp.state() == state::SERVER_CLOSED || stamp.lingers(key.scope) =>
        {
            offset_of!(Idle, established)
        }
        (ip::protocol::TCP, state::FIN | state::SERVER_FIN) => offset_of!(Idle, fin),
        (ip::protocol::TCP, _) => offset_of!(Idle, rst),
        (_, state::ESTABLISHED) => offset_of!(Idle, stream),
        _ => offset_of!(Idle, single),
    };
    SECOND * u64::from(maps::idle_timeout(field).unwrap_or(0))
}

/// Searches the slot with this key. Its flow may have expired, or be deleted.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn look_up_flow(key: *const FlowKey, found: *mut Found, prefetches: bool) -> u32 {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(found)) = (unsafe { (key.as_ref(), found.as_mut()) }) else { return UNDECIDED };
    let Some(table) = arrays::table() else { return UNDECIDED };
    (found.hash, found.probe, found.others) = (table.hash(key), 0, 0);
    found.trail.note_search(key, found.hash);
    if prefetches
        && let Some(slot) = arrays::slot(table.bucket(found.hash, 0) * WAYS + preferred_way(found.hash))
    {
        field!(slot.hash).get();
        field!(slot.flow.seen).get();
    }
    for _ in 0..MAX_STEPS {
        // Otherwise the compiler keeps the key's words on the stack.
        atomic::barrier();
        match step(table, key, found) {
            UNDECIDED => {}
            PRESENT => {
                found.trail.note_slot(found.slot, found.stamp);
                return PRESENT;
            }
            _ => return look_in_waiting_room(key, found),
        }
    }
    found.trail.abandon();
    UNDECIDED
}

#[inline(always)]
fn look_in_waiting_room(key: &FlowKey, found: &mut Found) -> u32 {
    // As in `look_up_flow`.
    atomic::barrier();
    let Some(slot) = waiting_room::find(found.hash).and_then(|place| found.visit_any(place)) else {
        return MISSING;
    };
    if !found.stamp.has_flow() || !field!(slot.key).equals(key) {
        return MISSING;
    }
    found.trail.abandon();
    if found.copy(slot) { PRESENT } else { UNDECIDED }
}

/// Reads the next entry that may have the key, and moves on to the next probe after the last one.
#[inline(always)]
fn step(table: &Shared<FlowTable>, key: &FlowKey, found: &mut Found) -> u32 {
    let index = table.bucket(found.hash, found.probe);
    let Some(bucket) = arrays::bucket(index) else { return MISSING };
    let ways = arrays::ways_with(bucket, tag(found.hash)) & !found.others;
    if ways != 0 {
        let (way, bit) = arrays::first(ways);
        found.others |= bit;
        let Some(slot) = found.visit(index * WAYS + way) else { return MISSING };
        if field!(slot.key).equals(key) {
            found.others = 0;
            return if found.copy(slot) { PRESENT } else { UNDECIDED };
        } else if ways != bit {
            return UNDECIDED;
        }
    }
    (found.probe, found.others) = (found.probe + 1, 0);
    if field!(bucket.overflow).get() == 0 || found.probe == PROBES { MISSING } else { UNDECIDED }
}

/// Gives the flow another stamp, unless it is gone. If another CPU has changed it meanwhile, only a new state is worth another try.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn change_stamp(found: *mut Found, stamp: u64) -> bool {
    // SAFETY: as in `look_up_flow`.
    let Some(found) = (unsafe { found.as_mut() }) else { return false };
    let Some(slot) = arrays::slot_or_place(found.slot) else { return false };
    let (stamp, mut expected) = (Stamp(stamp), found.stamp);
    for _ in 0..MAX_ATTEMPTS {
        let present = slot.replace_stamp(expected, stamp);
        if present == expected {
            found.stamp = stamp;
            return true;
        }
        if stamp.differs_only_in_time(found.stamp)
            || !expected.is_unchanged_in(present)
            || !present.has_flow()
        {
            break;
        }
        expected = present;
    }
    false
}
