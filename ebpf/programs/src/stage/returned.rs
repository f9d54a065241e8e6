//! At the ingress node: sends a backend's reply, which its node has returned here, to the client.

use aya_ebpf::programs::TcContext;

use crate::packet::skb::{Outcome, Verdict};
use crate::service::{select, snat};
use crate::state::fragment;
use crate::tunnel::route_out;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a stage.
    let packet = unsafe { super::packet() }?;
    let (vni, peer) = (packet.vni, &packet.peer.copy_by_words());
    if !fragment::read_transport(ctx, packet, vni) {
        return Err(snat::explain(peer));
    }
    // Without SNAT, the client sees its own address on this way, too, so nothing is changed.
    let has_snat = packet.ip().source() == packet.ip().destination();
    let is_expected = if has_snat {
        snat::reverse_for_peer(packet, vni, peer)
    } else {
        select::is_reply_of_backend(packet, vni, peer)
    };
    if !is_expected {
        return Err(snat::explain(peer));
    }
    fragment::store_ports(packet, vni);
    if has_snat {
        snat::apply_reverse(ctx, packet)?;
    }
    route_out::send(ctx, packet).map(|()| Verdict::Redirect)
}
