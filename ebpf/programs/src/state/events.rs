//! The events that the agent asks for, and the memory in which one is put together. Nothing here decides what becomes of a
//! client's packet.

use aya_ebpf::bindings::{BPF_RB_AVAIL_DATA, BPF_RB_NO_WAKEUP};
use aya_ebpf::macros::map;
use aya_ebpf::maps::RingBuf;
use overlay_abi::DropReason;
use overlay_abi::events::map::EVENTS_SIZE;
use overlay_abi::events::{FIRST_PROBE_PORT, PacketEvent, PacketSummary, Watch, kind};
use overlay_abi::notes::Count;
use overlay_packet::transport::flow_hash;

use super::notes::{self, SEEN_FLOWS};
use crate::clock::{self, SECOND};
use crate::packet::summary::Buffer;
use crate::scratch;
use crate::shared::field;

/// The part of the ring buffer that other events than probes may fill, in bytes. So a trace works during a flood.
const SHARED_ROOM: u64 = EVENTS_SIZE as u64 / 4 * 3;
/// A flow without packets for so many seconds is new again.
const FLOW_IDLE: u32 = 30;

#[unsafe(no_mangle)]
static mut WATCH: Watch = Watch { kinds: 0, until: 0, steered_port: 0, steered_to: 0 };

#[map]
static EVENTS: RingBuf = RingBuf::with_byte_size(EVENTS_SIZE, 0);

/// The event of the packet that this CPU handles.
pub struct Draft {
    pub event: PacketEvent,
    pub buffer: Buffer,
    /// Whether the event is about this packet. The agent may start to watch while a program runs.
    pub is_open: bool,
}

/// A flow that was reported. One that loses its element to another is reported again.
struct SeenFlow {
    hash: u32,
    /// The time of its latest packet, in seconds.
    seen: u32,
}

/// The [kinds](kind) of events that the agent wants. While it wants none, reading this number is all that a packet costs.
#[inline(always)]
pub fn wanted() -> u32 {
    // SAFETY: a number of this size is read and written at once.
    unsafe { (&raw const WATCH.kinds).read_volatile() }
}

/// Whether a packet from this port is the probe of a trace.
#[inline(always)]
pub fn is_probe(source_port: u16) -> bool {
    wanted() & kind::PROBE != 0 && source_port >= FIRST_PROBE_PORT
}

/// The slot of the backend that the agent has chosen for the probe from this port, or 0.
#[inline(always)]
pub fn steered_backend(port: u16) -> u32 {
    // SAFETY: as in `wanted`.
    let steered = || unsafe {
        ((&raw const WATCH.steered_port).read_volatile(), (&raw const WATCH.steered_to).read_volatile())
    };
    match (wanted() != 0).then(steered) {
        Some((steered_port, slot)) if steered_port == port => slot.into(),
        _ => 0,
    }
}

/// Stops the events if the agent has not asked for them in time. Returns whether they go on.
#[inline(always)]
pub fn is_current() -> bool {
    // SAFETY: as in `wanted`.
    unsafe {
        let is_current = seconds() <= (&raw const WATCH.until).read_volatile();
        if !is_current {
            (&raw mut WATCH.kinds).write_volatile(0);
        }
        is_current
    }
}

/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
pub unsafe fn draft<'a>() -> Option<&'a mut Draft> {
    // SAFETY: the slot is used only here, and zeros are a valid draft.
    unsafe { scratch::EVENT.get() }
}

/// Counts a dropped packet, and puts the reason into its event.
#[inline(always)]
pub fn count_drop(reason: DropReason) {
    crate::maps::count_drop(reason);
    if wanted() != 0 {
        set_reason(reason);
    }
}

#[inline(never)]
fn set_reason(reason: DropReason) {
    // SAFETY: nothing that holds an earlier result calls this function.
    if let Some(draft) = unsafe { draft() } {
        draft.event.reason = reason as u32;
    }
}

/// Remembers the packet's flow, in both directions. Returns whether it is new.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn remember_flow(packet: *const PacketSummary) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_ref() }) else { return false };
    let source = hash_end(&packet.source, packet.source_port, packet.protocol);
    let destination = hash_end(&packet.destination, packet.destination_port, packet.protocol);
    // The sequence number tells a repeated SYN from the next connection between the same ports.
    let hash = source.wrapping_add(destination) ^ packet.sequence;
    let Some(flow) = SEEN_FLOWS.get::<SeenFlow>(hash) else { return false };
    // If two CPUs write at once, a flow is reported twice at worst.
    let now = seconds();
    let is_new = field!(flow.hash).get() != hash || now > field!(flow.seen).get() + FLOW_IDLE;
    field!(flow.hash).set(hash);
    field!(flow.seen).set(now);
    is_new
}

#[inline(never)]
fn hash_end(address: &overlay_abi::Address, port: u16, protocol: u8) -> u32 {
    flow_hash(address, &overlay_abi::Address::NONE, port.into(), protocol)
}

/// Hands the event to the agent, or counts it as lost. The agent looks by itself, so no packet pays for waking it.
#[inline(always)]
pub fn report(event: &PacketEvent) {
    let has_room = event.kinds & kind::PROBE != 0 || EVENTS.query(BPF_RB_AVAIL_DATA.into()) < SHARED_ROOM;
    if has_room && EVENTS.output::<PacketEvent>(event, BPF_RB_NO_WAKEUP.into()).is_ok() {
        return;
    }
    notes::raise(Count::EventsLost);
}

#[inline(always)]
fn seconds() -> u32 {
    (clock::now() / SECOND) as u32
}
