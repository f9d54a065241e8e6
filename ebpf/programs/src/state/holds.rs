//! Leaves SYNs unanswered while an endpoint's container is replaced. Clients repeat them, and so reach the successor.
//!
//! The key is the MAC address, which a successor inherits. So it is held from its first packet on. An entry has a deadline, so a
//! hold also ends if the agent dies.

use aya_ebpf::bindings::{__sk_buff, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;
use overlay_abi::map::ENDPOINTS_SIZE;
use overlay_abi::{DropReason, FdbKey, NO_DEVICE};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use crate::packet::headers::Headers;
use crate::packet::{extension, skb};
use crate::{clock, maps};

#[map]
static HOLDS: HashMap<FdbKey, u64> = HashMap::with_max_entries(ENDPOINTS_SIZE, BPF_F_NO_PREALLOC);

/// Checks a TCP segment that enters the endpoint behind a host device. The frame is final, and starts with its Ethernet header.
#[inline(always)]
pub fn check(ctx: &TcContext, headers: &Headers, receiver: u32) -> Result<(), DropReason> {
    let upper = extension::behind_options(ctx, &headers.ip);
    let flags_at = upper.at + tcp::FLAGS_AT;
    if upper.protocol != ip::protocol::TCP
        || headers.ip.is_later_fragment()
        || is_held_syn(ctx.skb.skb, receiver, flags_at as u32) == 0
    {
        return Ok(());
    }
    Err(DropReason::Held)
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn is_held_syn(skb: *mut __sk_buff, receiver: u32, flags_at: u32) -> u32 {
    let ctx = &TcContext::new(skb);
    let is_syn =
        skb::load::<1>(ctx, flags_at as usize).is_ok_and(|[flags]| flags & (tcp::SYN | tcp::ACK) == tcp::SYN);
    // A container's health check may ask the virtual address of its own service.
    (is_syn && receiver != skb::metadata(ctx).ifindex && is_held(receiver)).into()
}

#[inline(always)]
fn is_held(device: u32) -> bool {
    let Some(endpoint) = maps::endpoint(device) else { return device == NO_DEVICE };
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    let deadline = unsafe { HOLDS.get(FdbKey::new(endpoint.vni, endpoint.mac)) };
    deadline.is_some_and(|deadline| clock::now() < *deadline)
}
