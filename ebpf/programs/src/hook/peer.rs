//! A frame from a peer, once its outer headers are gone. VXLAN, translation and direct routing all lead here.

use aya_ebpf::programs::TcContext;
use overlay_abi::Address;

use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::service::vip;
use crate::tunnel::decap::{Inner, Kind};

/// Delivers a frame that has passed [`check`](crate::tunnel::decap::check), or names its stage. `is_written` says whether the frame
/// has the headers that are in the context.
#[inline(always)]
pub(super) fn deliver(
    ctx: &TcContext,
    packet: &mut PacketContext,
    inner: &Inner,
    (vni, peer): (u32, &Address),
    is_written: bool,
) -> Outcome {
    packet.set_arrival();
    (packet.vni, packet.peer) = (vni, peer.copy_by_words());
    (packet.slot, packet.receiver) = (inner.slot, inner.ifindex);
    match inner.kind {
        Kind::EndpointToEndpoint => {
            if vip::reverse(ctx, packet, vni)? || !is_written {
                packet.headers.write(ctx)?;
            }
            Ok(skb::redirect_to_endpoint(ctx, inner.ifindex))
        }
        Kind::ClientToBackend => Ok(Verdict::ToBackend),
        Kind::BackendToClient => Ok(Verdict::ToReturn),
        Kind::EndpointToGroup => packet.headers.write(ctx).map(|()| Verdict::ToMulticast),
    }
}
