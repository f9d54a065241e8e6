//! At the backend's node: addresses a client's packet, which the ingress node has sent here, to the backend.

use aya_ebpf::programs::TcContext;

use crate::packet::skb::{self, Outcome};
use crate::service::backend;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    backend::receive_from_peer(ctx, packet, packet.vni, packet.slot, &packet.peer.copy_by_words())?;
    packet.headers.write(ctx)?;
    Ok(skb::redirect_to_endpoint(ctx, packet.receiver))
}
