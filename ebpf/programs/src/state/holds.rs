//! Leaves SYNs unanswered while an endpoint's container is replaced. Clients repeat them, and so reach the successor.
//!
//! The key is the MAC address, which a successor inherits. So it is held from its first packet on. An entry has a deadline, so a
//! hold also ends if the agent dies.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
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
    let is_syn = upper.protocol == ip::protocol::TCP
        && !headers.ip.is_later_fragment()
        && skb::load(ctx, upper.at + tcp::FLAGS_AT)
            .is_ok_and(|[flags]| flags & (tcp::SYN | tcp::ACK) == tcp::SYN);
    // A container's health check may ask the virtual address of its own service.
    if is_syn && receiver != skb::metadata(ctx).ifindex && is_held(receiver) {
        Err(DropReason::Held)
    } else {
        Ok(())
    }
}

#[inline(always)]
fn is_held(device: u32) -> bool {
    let Some(endpoint) = maps::endpoint(device) else { return device == NO_DEVICE };
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    let deadline = unsafe { HOLDS.get(FdbKey::new(endpoint.vni, endpoint.mac)) };
    deadline.is_some_and(|deadline| clock::now() < *deadline)
}
