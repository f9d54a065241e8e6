//! The cache of finished headers. Most packets belong to a connection about which everything is decided. So the node keeps what the
//! slow path has made of a packet, and does the same to the next ones without asking the tables.
//!
//! The cache knows nothing of services and policies, and must never change what becomes of a packet. An entry holds while
//!
//! - the agent writes nothing to the maps that may concern its addresses;
//! - the flows on its [trail](crate::state::flow_table::start_trail) stay;
//! - no busier connection needs its place.
//!
//! A decision on TCP that has needed no flow holds for all connections between both addresses, and short ones use that *pair's* entry.
//!
//! An entry has the packet's own headers. The functions of the slow path add outer headers and next hops to each packet.
//!
//! | module | does |
//! |---|---|
//! | `read` | reads a packet's key and headers |
//! | `find` | finds a packet's entry, or begins a draft |
//! | `renew` | renews an entry's flows, and checks it against the agent's changes |
//! | `table` | owns the entries, and decides who gets one |
//! | `keep` | makes an entry of the draft, where the slow path asks for that |
//! | `follow` | does what an entry says |

mod find;
mod follow;
mod keep;
mod read;
mod renew;
mod table;

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::Address;

pub use self::keep::{keep_for_endpoint, keep_for_outside, keep_for_peer};
use crate::packet::context::{self, PacketContext};
use crate::packet::global;
use crate::packet::skb::{Outcome, Verdict};
use crate::tunnel::decap;

/// Handles a packet that an endpoint sends. It passes if it needs the slow path, as in the next two functions.
#[inline(always)]
pub fn send(ctx: &TcContext) -> Outcome {
    if find_in_cache(ctx.skb.skb) { follow::send(ctx) } else { Ok(Verdict::Pass) }
}

/// Handles a packet on a device that leads to peers.
#[inline(always)]
pub fn receive(ctx: &TcContext) -> Outcome {
    global::outcome_from_number(receive_from_cache(ctx.skb.skb))
}

/// Handles a frame without outer headers, which `peer` has sent in the network `vni`.
#[inline(always)]
pub fn receive_restored(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Outcome {
    global::outcome_from_number(deliver_from_cache(ctx.skb.skb, packet, vni, peer))
}

/// This and the next two are [`global`] functions, so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_in_cache(skb: *mut __sk_buff) -> bool {
    // SAFETY: this is the start of a step of the program.
    let (ctx, Some(packet)) = (&TcContext::new(skb), unsafe { context::get() }) else { return false };
    read::frame(ctx, packet, 0, &Address::NONE).and_then(|()| find::decision(ctx, packet, 0)).is_some()
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn receive_from_cache(skb: *mut __sk_buff) -> u32 {
    let ctx = &TcContext::new(skb);
    let served = || {
        // SAFETY: this is the start of a step of the program.
        let (packet, offset) = unsafe { read::vxlan(ctx) }?;
        find::decision(ctx, packet, offset)?;
        let removed = decap::remove_outer_headers(ctx, offset, packet.ip());
        Some(removed.and_then(|()| follow::deliver(ctx, packet, true)))
    };
    or_pass(served())
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn deliver_from_cache(
    skb: *mut __sk_buff,
    packet: *mut PacketContext,
    vni: u32,
    peer: *const Address,
) -> u32 {
    let ctx = &TcContext::new(skb);
    let served = || {
        // SAFETY: `receive_restored` passes references. The verifier demands the checks for null.
        let (packet, peer) = unsafe { (packet.as_mut()?, peer.as_ref()?) };
        read::frame(ctx, packet, vni, peer)?;
        find::decision(ctx, packet, 0)?;
        Some(follow::deliver(ctx, packet, false))
    };
    or_pass(served())
}

#[inline(always)]
fn or_pass(served: Option<Outcome>) -> u32 {
    global::outcome_to_number(served.unwrap_or(Ok(Verdict::Pass)))
}
