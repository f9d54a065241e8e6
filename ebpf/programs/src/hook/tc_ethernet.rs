//! Adds an Ethernet header to packets of devices without one, such as those of VPNs. So [`super::tc_client`], which runs behind this
//! program at the same hook, sees the same packets on all devices. On the tunnel, it first checks what arrives.

use aya_ebpf::programs::TcContext;
use overlay_packet::ethernet;

use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::route;
use crate::tunnel::wireguard;

/// The offset of the ethertype.
const ETHERTYPE_AT: usize = ethernet::LEN - 2;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    if let Some(tunnel) = route::this_tunnel(ctx) {
        wireguard::receive(ctx, tunnel)?;
    }
    // The kernel removes the header again, so a packet that passes looks the same to the host. The MAC addresses stay zero.
    if skb::add_to_start(ctx, ethernet::LEN) {
        skb::store(ctx, ETHERTYPE_AT, &[skb::metadata(ctx).protocol as u16])?;
    }
    Ok(Verdict::Pass)
}
