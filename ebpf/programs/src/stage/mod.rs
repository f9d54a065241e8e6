//! The stages of the slow path. A program reaches the next one by a tail call, so each has the verifier's limits and the stack to itself.
//! The [context](crate::packet::context) carries what it knows of the packet.
//!
//! | stage | gets | and |
//! |---|---|---|
//! | [`reply`] | what a backend sends to its gateway | sends a reply to its client outside |
//! | [`nat64`] | such a reply in IPv4 for an IPv6 client | translates it, and gives it back |
//! | [`vip`] | what else an endpoint sends there | sends a packet for a virtual address to a backend |
//! | [`egress`] | the rest of that | hands it to the gateway, the host, or the holder of an egress IP |
//! | [`ingress`] | what comes from outside the overlay | sends a packet for a published port to a backend |
//! | [`floating`] | the rest of that | answers for the floating addresses |
//! | [`backend`] | a client's packet from its ingress node | addresses it to the backend |
//! | [`returned`] | a backend's reply from its node | sends it to the client |
//! | [`multicast`] | a packet for a group | copies it to the members |
//! | [`delivery`] | each packet for an endpoint | applies the receiver's policies, translates IPv6 if it must, and fills the cache |
//! | [`end`] | each packet | gives the kernel's verdict, does the tasks of its flows, and [reports](report) it |

pub mod backend;
pub mod delivery;
pub mod egress;
pub mod end;
pub mod floating;
pub mod ingress;
mod jump;
pub mod multicast;
pub mod nat64;
pub mod reply;
pub mod report;
pub mod returned;
pub mod vip;

use aya_ebpf::programs::TcContext;
use overlay_abi::stage::Stage;
use overlay_abi::{DropReason, LocalEndpoint};

use self::jump::jump;
use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::attempts;

/// Goes on with the stage that the outcome names, or ends the packet's way. Only a program's own function may call this.
#[inline(always)]
pub fn proceed(ctx: &TcContext, outcome: Outcome) -> i32 {
    let missing = match outcome {
        Ok(Verdict::Redirect) if delivery::is_due() => jump::<{ Stage::Delivery as u32 }>(ctx),
        Ok(Verdict::ToReply) => jump::<{ Stage::Reply as u32 }>(ctx),
        Ok(Verdict::ToNat64) => jump::<{ Stage::Nat64 as u32 }>(ctx),
        Ok(Verdict::ToVip) => jump::<{ Stage::Vip as u32 }>(ctx),
        Ok(Verdict::ToEgress) => jump::<{ Stage::Egress as u32 }>(ctx),
        Ok(Verdict::ToIngress) => jump::<{ Stage::Ingress as u32 }>(ctx),
        Ok(Verdict::ToFloating) => jump::<{ Stage::Floating as u32 }>(ctx),
        Ok(Verdict::ToBackend) => jump::<{ Stage::Backend as u32 }>(ctx),
        Ok(Verdict::ToReturn) => jump::<{ Stage::Return as u32 }>(ctx),
        Ok(Verdict::ToMulticast) => jump::<{ Stage::Multicast as u32 }>(ctx),
        Ok(Verdict::Pass | Verdict::Redirect | Verdict::Consumed) | Err(_) => {
            return end::finish(ctx, outcome);
        }
    };
    end::finish(ctx, Err(missing))
}

/// As [`proceed`], for a packet that an endpoint sends.
#[inline(always)]
pub fn proceed_for_endpoint(ctx: &TcContext, outcome: Outcome) -> i32 {
    proceed(ctx, count_for_endpoint(ctx, outcome))
}

/// Counts a drop among those of the endpoint that has sent the packet.
#[inline(always)]
pub fn count_for_endpoint(ctx: &TcContext, outcome: Outcome) -> Outcome {
    outcome.inspect_err(|reason| attempts::count_drop(skb::metadata(ctx).ifindex, *reason))
}

/// The context as the former program has left it.
///
/// # Safety
/// As for [`context::get`].
#[inline(always)]
unsafe fn packet<'a>() -> Result<&'a mut PacketContext, DropReason> {
    // SAFETY: the caller has promised the same.
    unsafe { context::get() }.ok_or(DropReason::NoNode)
}

/// The endpoint that has sent the packet.
#[inline(always)]
fn sender(ctx: &TcContext) -> Result<&'static LocalEndpoint, DropReason> {
    maps::endpoint(skb::metadata(ctx).ifindex).ok_or(DropReason::UnknownSource)
}
