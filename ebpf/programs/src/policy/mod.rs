//! Policies, and limits on bandwidth. They see each packet with the container's own addresses: before any NAT on its way out, and
//! after all NAT on its way in. A node judges only for its own containers.
//!
//! | module | does |
//! |---|---|
//! | `connection` | finds a packet's connection, and remembers its verdict |
//! | `rules` | judges a connection |
//! | `openings` | counts connections and their answers for the agent |
//! | `peer` | tells from a frame who the other end is |
//! | `stream` | tells who has opened a UDP stream that is older than its policies |
//! | `socket` | asks the container's kernel about a connection without a flow |
//! | `ends` | reads the ends of a connection from any packet |
//! | `bandwidth` | drops what exceeds a container's limit |

mod bandwidth;
pub mod connection;
mod ends;
mod openings;
mod peer;
mod rules;
mod socket;
pub mod stream;

use aya_ebpf::bindings::{__sk_buff, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap};
use aya_ebpf::programs::TcContext;
use overlay_abi::policies::map::GUARDS_SIZE;
use overlay_abi::policies::{Guard, direction};
use overlay_abi::{Address, DropReason, endpoint_flag};

pub use self::ends::MAX_NEIGHBOUR_LENGTH;
use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::{global, skb};
use crate::state::flow_table;

#[map]
static GENERATION: Array<u32> = Array::pinned(1, 0);
#[map]
static GUARDS: HashMap<u32, Guard> = HashMap::pinned(GUARDS_SIZE, BPF_F_NO_PREALLOC);

/// A bit beside the direction: the container has sent the packet itself, and gets it back.
const OWN: u32 = 2;
/// Another bit: the container answers a client of a published port.
const ANSWERS: u32 = 4;
/// Another bit: the packet enters the container, and no program of this host has sent it.
const FORWARDED: u32 = 8;

/// Checks a packet that a container sends. The frame starts with its Ethernet header.
#[inline(always)]
pub fn leaves(ctx: &TcContext) -> Result<(), DropReason> {
    leaves_for_backend(ctx, 0)
}

/// Checks a packet that a container sends to a virtual address. The backend in this slot is its other end.
#[inline(always)]
pub fn leaves_for_backend(ctx: &TcContext, slot: u32) -> Result<(), DropReason> {
    check(ctx, skb::metadata(ctx).ifindex, direction::OUT.into(), slot)
}

/// Checks a packet that a backend sends to a client of a published port.
#[inline(always)]
pub fn leaves_for_client(ctx: &TcContext) -> Result<(), DropReason> {
    check(ctx, skb::metadata(ctx).ifindex, u32::from(direction::OUT) | ANSWERS, 0)
}

/// Checks a packet that enters the container behind a device.
#[inline(always)]
pub fn enters(ctx: &TcContext, device: u32, is_own: bool) -> Result<(), DropReason> {
    check(ctx, device, u32::from(direction::IN) | if is_own { OWN } else { 0 }, 0)
}

/// The number of the egress IP by which the container behind a device must leave, or 0.
#[inline(always)]
pub fn egress_ip(device: u32) -> u32 {
    if generation() == 0 { 0 } else { guard(device).map_or(0, |guard| guard.egress_ip) }
}

/// Whether what the container behind a guarded device sends to this address stays on this host.
#[inline(always)]
pub fn is_near(device: u32, address: &Address) -> bool {
    guard(device).is_some_and(|guard| rules::is_near(guard, address))
}

/// Without a guarded device on the node, a packet costs the reading of one number.
#[inline(always)]
fn check(ctx: &TcContext, device: u32, way: u32, backend: u32) -> Result<(), DropReason> {
    if generation() == 0 {
        Ok(())
    } else {
        global::from_number(guard_packet(ctx.skb.skb, device, way, backend))
    }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn guard_packet(skb: *mut __sk_buff, device: u32, way: u32, backend: u32) -> u32 {
    let Some(guard) = guard(device) else { return 0 };
    let ctx = &TcContext::new(skb);
    // The host's own packets have arrived on no device, or on loopback.
    let is_forwarded = way as u8 & 1 == direction::IN && skb::metadata(ctx).ingress_ifindex > skb::LOOPBACK;
    if guard.is_watched != 0
        && let Err(reason) =
            connection::check(ctx, guard, device, way | (FORWARDED * u32::from(is_forwarded)), backend)
    {
        return reason as u32;
    }
    if way as u8 & 1 == direction::IN && guard.is_recorded == 0 {
        redirect_if_of_host(device);
    }
    if guard.is_limited == 0 {
        return 0;
    }
    // Each packet must be paid for.
    flow_table::abandon_trail();
    global::to_number(bandwidth::admit(ctx, guard.container, way))
}

/// Corrects the redirect to an endpoint of the host itself, which always has a guard. The kernel's short way into a veth pair leads
/// only into other namespaces.
#[inline(always)]
pub fn redirect_if_of_host(device: u32) {
    if maps::endpoint(device).is_some_and(|endpoint| endpoint.flags & endpoint_flag::OF_HOST != 0) {
        skb::redirect_to(device);
        flow_table::abandon_trail();
    }
}

/// The spare context that a caller has passed, and the guard of its key's device.
///
/// # Safety
/// As for [`context::spare_of_caller`].
#[inline(always)]
unsafe fn with_guard<'a>(packet: *mut PacketContext) -> Option<(&'a mut PacketContext, &'static Guard)> {
    // SAFETY: the caller vouches for the pointer.
    let packet = unsafe { context::spare_of_caller(packet) }?;
    let guard = guard(packet.key.vni)?;
    Some((packet, guard))
}

#[inline(always)]
fn generation() -> u32 {
    GENERATION.get(0).copied().unwrap_or(0)
}

#[inline(always)]
fn guard(device: u32) -> Option<&'static Guard> {
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    unsafe { GUARDS.get(device) }
}
