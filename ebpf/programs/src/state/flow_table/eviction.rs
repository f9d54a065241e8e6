//! Chooses the slot of a new flow among those of its probes. The new flow takes
//!
//! 1. an unused slot, or one whose flow has expired, has ended or was only attempted, and has had its time. The buckets' epochs show
//!    the oldest of these, so few entries are read;
//! 2. otherwise the flow of the first [`Kind`] that has been idle longest, as far as the users' shares allow. A client outside takes
//!    the slot of a flow in use only after it has completed its handshake.
//!
//! Between the two steps, and if neither finds a slot, the flow is in the waiting room. So no dead connection keeps a client out, and
//! neither a container with many connections nor a flood of packets ends the connections of others.

use core::arch::asm;

use overlay_abi::flow_table::{FlowBucket, FlowSlot, PROBES, Stamp, WAYS, preferred_way};
use overlay_abi::notes::Count;
use overlay_abi::services::{Flow, FlowKey, scope, share, state};
use overlay_packet::ip;

use super::arrays;
use super::lookup::{self, Found};
use crate::clock::{SECOND, since};
use crate::shared::{Shared, field};
use crate::state::{cache_state, choice, notes};
use crate::{atomic, maps};

/// Flows, in the order in which they go. The first has the highest number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It has ended, or was only attempted.
    Spent = 12,
    /// It is cheap to lose, and pauses.
    Dormant = 11,
    /// A short exchange of UDP. Its server may still have something to say, and only the client can restore it.
    Exchange = 10,
    /// A stream of UDP that pauses, or is over.
    Quiet = 9,
    /// One of many recent flows, as in a flood.
    Surplus = 8,
    /// It is [cheap to lose](choice::is_cheap_to_lose).
    Cheap = 7,
    /// A TCP connection that its server has closed, or that was probably reset. If it lives, its client sends next, and that restores it.
    Abandoned = 6,
    /// Like a spent one, but its answer or its last ACK may be on the way.
    Recent = 5,
    /// A stream of UDP that has just had a packet.
    Stream = 4,
    /// The verdict of a policy on a living TCP connection. The container's socket can restore it.
    Verdict = 3,
    /// A TCP connection of a service that its client has closed, and that pauses.
    HalfClosed = 2,
    /// Any other TCP connection of a service.
    Connection = 1,
}

/// The slots that a flow may have.
pub const SLOTS: u32 = PROBES * WAYS;

/// The position of the kind in [`lookup::Victim::order`]. The idle time is below it.
const KIND_SHIFT: u32 = 59;
/// How long a flow is [`Kind::Recent`].
pub const ANSWER_TIME: u64 = SECOND;
/// The pause after which a stream is [`Kind::Quiet`], a cheap flow [`Kind::Dormant`], and a connection [`Kind::HalfClosed`].
const QUIET_TIME: u64 = 5 * SECOND;
/// The pause after which most connections are dead.
pub const LONG_IDLE: u64 = 120 * SECOND;
/// An ingress node cannot tell a half-closed connection from one that has ended. If only the flow knows the backend, it stays so long,
/// unless the table is full.
const UNSURE_TIME: u64 = 3600 * SECOND;
/// The recent flows among the slots beyond which they are [`Kind::Surplus`].
const FEW_RECENT: u32 = 4;
/// The number of slots after which a long-idle cheap flow ends the search. The table of an old ingress node is full of them.
const FIRST_SLOTS: u32 = SLOTS / 4;

/// The age in epochs from which a flow has had its time. Before, fewer new flows than a sixteenth of the table may have come, and an
/// attempt may still get its answer.
const OLD_AGE: u64 = 3;
/// The age from which a flow leaves the way that a new one prefers, although others are older.
const PREFERRED_AGE: u64 = 5;

/// Locks the preferred slot of the search's probe, an unused one, or the oldest one. A flow that stays counts as young again, and
/// the search moves on when all flows of the bucket are young. True if it has the slot, or has passed its last probe.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn take_oldest(search: *mut Found, now: u64) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let (Some(search), Some(table)) = (unsafe { search.as_mut() }, arrays::table()) else { return false };
    let index = table.bucket(search.hash, search.probe);
    let Some(bucket) = arrays::bucket(index) else { return false };
    let Some(way) = choose_way(bucket, preferred_way(search.hash), table.epoch()) else {
        search.probe += 1;
        return search.probe == PROBES;
    };
    let Some(slot) = search.visit(index * WAYS + way) else { return false };
    let has_room = || {
        arrays::table().is_some_and(|table| field!(table.stored).get() < u64::from(field!(table.size).get()))
    };
    if lookup::is_live(&slot.class(), search.stamp, now) && (has_room() || is_needed(search, slot, now)) {
        keep_young(search);
        return false;
    }
    note_latest(search);
    search.lock(slot)
}

/// Whether a connection may still need the flow that the search has reached.
#[inline(always)]
fn is_needed(search: &mut Found, slot: &Shared<FlowSlot>, now: u64) -> bool {
    if state::is_living(search.stamp.state()) {
        return has_user(slot);
    }
    if since(search.stamp.seen(), now) >= UNSURE_TIME || field!(slot.flow.name).get() == 0 {
        return false;
    }
    let (key, flow) = copy(search, slot);
    choice::is_outdated(key, flow)
}

/// Copies a slot into the search. If a program writes the slot meanwhile, the search cannot lock it.
#[inline(always)]
fn copy<'a>(search: &'a mut Found, slot: &Shared<FlowSlot>) -> (&'a FlowKey, &'a Flow) {
    field!(slot.key).copy_to(&mut search.key);
    field!(slot.flow).copy_to(&mut search.flow);
    // Otherwise the compiler keeps the words on the stack.
    atomic::barrier();
    (&search.key, &search.flow)
}

#[inline(always)]
fn choose_way(bucket: &Shared<FlowBucket>, preferred: u32, epoch: u8) -> Option<u32> {
    let age = |way: usize| u64::from(epoch.wrapping_sub(field!(bucket.epochs).at(way).get()));
    if field!(bucket.tags).at(preferred as usize).get() == 0 || age(preferred as usize) >= PREFERRED_AGE {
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
pub fn larger(one: u64, other: u64) -> u64 {
    let difference = one.wrapping_sub(other);
    let mut is_less = (difference.cast_signed() >> 63).cast_unsigned();
    // SAFETY: this does nothing. But the compiler no longer sees a comparison.
    unsafe { asm!("{0} = {0}", inout(reg) is_less, options(nomem, nostack, pure)) };
    one.wrapping_sub(difference & is_less)
}

/// Lets a flow count as new. The time of one that has ended begins with its last packet.
#[inline(always)]
pub fn keep_young(found: &Found) {
    if let (Some(bucket), Some(table)) = (arrays::bucket(found.slot / WAYS), arrays::table()) {
        field!(bucket.epochs).at(found.slot as usize).set(table.epoch());
    }
}

/// Looks at slot `n` of all that a new flow may have, and locks it if it is free. After the last one, it locks that of the best victim.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn take_any(
    key: *const FlowKey,
    flow: *const Flow,
    search: *mut Found,
    n: u32,
    is_proven: bool,
) -> bool {
    // SAFETY: as in `take_oldest`.
    let (Some(key), Some(flow), Some(search)) = (unsafe { (key.as_ref(), flow.as_ref(), search.as_mut()) })
    else {
        return false;
    };
    if n == 0 {
        (search.victim.order, search.victim.recent) = (0, 0);
    }
    search.probe = n / WAYS;
    let Some(table) = arrays::table() else { return false };
    let Some(slot) = search.visit(table.bucket(search.hash, search.probe) * WAYS + n % WAYS) else {
        return false;
    };
    if lookup::is_live(&slot.class(), search.stamp, flow.seen) && has_user(slot) {
        // The barriers keep the compiler from holding one step's data on the stack for the next.
        atomic::barrier();
        compare_with_victim(key, flow, search, slot, is_proven);
    } else if search.lock(slot) {
        note_latest(search);
        return true;
    }
    atomic::barrier();
    let is_good_enough = n == FIRST_SLOTS - 1
        && (order(Kind::Dormant, LONG_IDLE)..order(Kind::Spent, 0)).contains(&search.victim.order);
    (is_good_enough || n == SLOTS - 1 && search.victim.order != 0) && take_victim(search)
}

/// Makes the flow that the search has reached its victim, if that is the best one so far.
#[inline(always)]
fn compare_with_victim(
    key: &FlowKey,
    flow: &Flow,
    search: &mut Found,
    slot: &Shared<FlowSlot>,
    is_proven: bool,
) {
    let least = larger(search.victim.order, lowest_order(flow, is_proven));
    let idle = since(search.stamp.seen(), flow.seen);
    let mut kind = kind(&slot.class(), search.stamp, idle);
    if kind == Kind::Recent {
        if is_latest(search) {
            return;
        }
        search.victim.recent += 1;
        if search.victim.recent > FEW_RECENT {
            kind = Kind::Surplus;
        }
    } else if let cheap = cheap_kind(idle)
        && (kind as u8) < cheap as u8
        && order(cheap, idle) > least
        && field!(slot.flow.backend).get() != 0
        && let (key, flow) = copy(search, slot)
        && choice::is_cheap_to_lose(key, flow)
    {
        kind = cheap;
    }
    let order = order(kind, idle);
    // The flows of clients outside have two shares, and a cheap one in either goes before a connection.
    let has_owner = state::is_living(search.stamp.state())
        && (!matches!(kind, Kind::Cheap | Kind::Dormant) || flow.endpoint != 0);
    if order <= least || has_owner && !may_evict(share::of_flow(key, flow.endpoint), user_of(slot), order) {
        return;
    }
    atomic::barrier();
    let victim = &mut search.victim;
    (victim.order, victim.stamp) = (order, search.stamp);
    (victim.probe, victim.slot) = (search.probe, search.slot);
}

/// A new flow evicts only those above this [`order`]. Anybody can forge a packet from outside, and most floods are of first packets.
#[inline(always)]
const fn lowest_order(flow: &Flow, is_proven: bool) -> u64 {
    match state::is_living(flow.state) {
        _ if flow.endpoint != 0 => 0,
        true if is_proven => 0,
        true => order(Kind::Recent, 0) - 1,
        false => order(Kind::Surplus, 0) - 1,
    }
}

/// See [`lookup::Victim::order`].
#[inline(always)]
const fn order(kind: Kind, idle: u64) -> u64 {
    (kind as u64) << KIND_SHIFT | idle & ((1 << KIND_SHIFT) - 1)
}

/// Locks the slot of the search's victim, and counts the loss if that may have been in use.
#[inline(always)]
fn take_victim(search: &mut Found) -> bool {
    search.probe = search.victim.probe;
    let Some(slot) = search.visit(search.victim.slot) else { return false };
    if !search.stamp.differs_only_in_time(search.victim.stamp) || !search.lock(slot) {
        return false;
    }
    note_latest(search);
    let kind = search.victim.order >> KIND_SHIFT;
    if kind == Kind::Cheap as u64 || kind == Kind::Dormant as u64 || search.stamp.state() == state::DOUBTED {
        notes::raise(Count::FlowsReclaimed);
    } else if kind == Kind::Quiet as u64 || kind == Kind::Exchange as u64 {
        notes::raise(Count::FlowsPaused);
    } else if (kind == Kind::Abandoned as u64 || is_in_use(search.victim.order))
        && let Some(share) = arrays::share(user_of(slot))
    {
        field!(share.evicted).add(1);
    }
    true
}

#[inline(always)]
const fn note_latest(search: &mut Found) {
    search.latest = search.latest << u16::BITS | search.slot as u16 as u64;
}

/// Whether the search has reached one of the latest flows. A SYN stores several, and among connections in use, these would be each
/// other's best victims at every try.
#[inline(always)]
const fn is_latest(search: &Found) -> bool {
    const ONES: u64 = 0x0001_0001_0001_0001;
    let difference = search.latest ^ (search.slot as u16 as u64).wrapping_mul(ONES);
    difference.wrapping_sub(ONES) & !difference & ONES << 15 != 0
}

#[inline(always)]
const fn kind(key: &FlowKey, stamp: Stamp, idle: u64) -> Kind {
    match (key.protocol, stamp.state()) {
        (ip::protocol::TCP, state) if state::is_living(state) => {
            if state::is_abandoned(state) {
                Kind::Abandoned
            } else if key.scope == scope::GUARDED {
                Kind::Verdict
            } else if is_half_closed(state, idle) {
                Kind::HalfClosed
            } else {
                Kind::Connection
            }
        }
        (_, state::ESTABLISHED) if idle < QUIET_TIME => Kind::Stream,
        (_, state::ESTABLISHED) => Kind::Quiet,
        _ if idle < ANSWER_TIME => Kind::Recent,
        (_, state::EXCHANGE) => Kind::Exchange,
        _ => Kind::Spent,
    }
}

#[inline(always)]
const fn cheap_kind(idle: u64) -> Kind {
    if idle < QUIET_TIME { Kind::Cheap } else { Kind::Dormant }
}

/// Whether a living TCP connection goes before the open ones.
#[inline(always)]
pub const fn is_half_closed(state: u8, idle: u64) -> bool {
    state::is_abandoned(state) || state == state::CLIENT_CLOSED && idle >= QUIET_TIME
}

/// Whether somebody would miss the flow with this [order](lookup::Victim::order).
#[inline(always)]
const fn is_in_use(order: u64) -> bool {
    order >> KIND_SHIFT <= Kind::Stream as u64
}

/// False if the flow's endpoint is gone.
#[inline(always)]
fn has_user(slot: &Shared<FlowSlot>) -> bool {
    let endpoint = field!(slot.flow.endpoint).get();
    endpoint == 0 || maps::endpoint(endpoint).is_some()
}

/// Whether a user may take the slot of a living flow. What its owner has within its share stays. A flow in use goes only for its
/// owner, or for a user with less than its share.
#[inline(always)]
fn may_evict(user: u32, owner: u32, order: u64) -> bool {
    has_share(owner) && (!is_in_use(order) || user == owner || !has_share(user))
}

/// Whether the endpoint behind a host device may have flows.
#[inline(always)]
pub fn has_flows(ifindex: u32) -> bool {
    arrays::share(share::of_endpoint(ifindex)).is_some_and(|share| field!(share.slots).get() != 0)
}

#[inline(always)]
fn user_of(slot: &Shared<FlowSlot>) -> u32 {
    share::of_flow(&slot.class(), field!(slot.flow.endpoint).get())
}

/// Whether a user has all slots of its share, or more.
#[inline(always)]
fn has_share(user: u32) -> bool {
    let Some(slots) = arrays::share(user).map(|share| field!(share.slots).get()) else { return false };
    let Some(table) = arrays::table() else { return false };
    let size = u64::from(field!(table.size).get());
    let allowed =
        if user < share::ENDPOINTS { size / 4 } else { size / 2 / field!(table.endpoints).get().max(1) };
    slots >= allowed
}

/// Counts that a new flow takes the slot, which the caller has locked.
#[inline(always)]
pub fn change_user(slot: &Shared<FlowSlot>, key: &FlowKey, flow: &Flow) {
    let (is_used, former, user) =
        (field!(slot.key.scope).get() != 0, user_of(slot), share::of_flow(key, flow.endpoint));
    if is_used && former == user {
        return;
    }
    count_slots(user, 1);
    if is_used {
        count_slots(former, -1);
    }
}

#[inline(always)]
fn count_slots(user: u32, change: i64) {
    let Some(share) = arrays::share(user) else { return };
    let before = field!(share.slots).add(change);
    if user >= share::ENDPOINTS
        && (before == 0 || before.wrapping_add_signed(change) == 0)
        && let Some(table) = arrays::table()
    {
        field!(table.endpoints).add(change);
        // The result of `has_flows` changes.
        cache_state::void_all();
    }
}
