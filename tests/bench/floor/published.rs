//! The least work that tc programs can do for a published port with SNAT. There is one client and one backend, and all
//! addresses are known in advance.

use aya_ebpf::Global;
use aya_ebpf::bindings::{BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::helpers::bpf_redirect_neigh;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use overlay_packet::{ethernet, ip, transport};

use crate::{UNDERLAY, decap, deliver, encap, is_ipv4, is_vxlan, read, send_to_underlay, skb};

/// The addresses of the client, the ingress node and the backend, in network byte order.
#[unsafe(no_mangle)]
static CLIENT: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static FRONTEND: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static BACKEND: Global<u32> = Global::new(0);
/// The published port and the backend's port, in network byte order.
#[unsafe(no_mangle)]
static PUBLISHED_PORT: Global<u16> = Global::new(0);
#[unsafe(no_mangle)]
static BACKEND_PORT: Global<u16> = Global::new(0);

/// Offsets in a frame.
const PROTOCOL: usize = ethernet::LEN + 9;
const IP_CHECKSUM: usize = ethernet::LEN + 10;
const SOURCE: usize = ethernet::LEN + 12;
const DESTINATION: usize = ethernet::LEN + 16;
const TRANSPORT: usize = ethernet::LEN + ip::V4_LEN;

/// Runs at the ingress node. Sends requests into the tunnel, and replies to the client.
#[classifier]
pub fn floor_ingress(ctx: TcContext) -> i32 {
    if !is_ipv4(skb(&ctx)) {
        return TC_ACT_UNSPEC;
    }
    if is_vxlan(&ctx) {
        let translated = decap(&ctx) && replace_address(&ctx, DESTINATION, [FRONTEND.load(), CLIENT.load()]);
        return if translated { send_to_client() } else { TC_ACT_SHOT as i32 };
    }
    if read(&ctx, TRANSPORT + 2) != Some(PUBLISHED_PORT.load()) {
        return TC_ACT_UNSPEC;
    }
    let sent = replace_address(&ctx, SOURCE, [CLIENT.load(), FRONTEND.load()]) && encap(&ctx);
    if sent { send_to_underlay() } else { TC_ACT_SHOT as i32 }
}

#[inline(always)]
fn send_to_client() -> i32 {
    // SAFETY: the arguments are plain numbers and a null pointer, which means no parameters. The kernel finds the next
    // hop by the packet's destination.
    unsafe { bpf_redirect_neigh(UNDERLAY.load(), core::ptr::null_mut(), 0, 0) as i32 }
}

/// Runs at the backend's node. Delivers requests to the backend.
#[classifier]
pub fn floor_backend(ctx: TcContext) -> i32 {
    if !is_ipv4(skb(&ctx)) || !is_vxlan(&ctx) {
        return TC_ACT_UNSPEC;
    }
    let translated = decap(&ctx)
        && replace_address(&ctx, DESTINATION, [FRONTEND.load(), BACKEND.load()])
        && replace_port(&ctx, TRANSPORT + 2, [PUBLISHED_PORT.load(), BACKEND_PORT.load()]);
    if translated { deliver() } else { TC_ACT_SHOT as i32 }
}

/// Runs at the backend's node. Sends the backend's replies into the tunnel.
#[classifier]
pub fn floor_reply(ctx: TcContext) -> i32 {
    if !is_ipv4(skb(&ctx)) {
        return TC_ACT_UNSPEC;
    }
    let sent = replace_address(&ctx, SOURCE, [BACKEND.load(), FRONTEND.load()])
        && replace_port(&ctx, TRANSPORT, [BACKEND_PORT.load(), PUBLISHED_PORT.load()])
        && encap(&ctx);
    if sent { send_to_underlay() } else { TC_ACT_SHOT as i32 }
}

/// Replaces an address and updates the checksums.
#[inline(always)]
fn replace_address(ctx: &TcContext, at: usize, [old, new]: [u32; 2]) -> bool {
    let (checksum_offset, flags) = checksum(ctx);
    let (from, to) = (u64::from(old), u64::from(new));
    ctx.l3_csum_replace(IP_CHECKSUM, from, to, 4).is_ok()
        && ctx.l4_csum_replace(checksum_offset, from, to, flags | u64::from(BPF_F_PSEUDO_HDR) | 4).is_ok()
        && ctx.store(at, &new, 0).is_ok()
}

/// Replaces a port and updates the checksum.
#[inline(always)]
fn replace_port(ctx: &TcContext, at: usize, [old, new]: [u16; 2]) -> bool {
    let (checksum_offset, flags) = checksum(ctx);
    ctx.l4_csum_replace(checksum_offset, u64::from(old), u64::from(new), flags | 2).is_ok()
        && ctx.store(at, &new, 0).is_ok()
}

/// The offset of the TCP or UDP checksum, and the helper's flags for it.
#[inline(always)]
fn checksum(ctx: &TcContext) -> (usize, u64) {
    match read(ctx, PROTOCOL) {
        Some(ip::protocol::UDP) => (TRANSPORT + transport::udp::CHECKSUM_AT, u64::from(BPF_F_MARK_MANGLED_0)),
        _ => (TRANSPORT + transport::tcp::CHECKSUM_AT, 0),
    }
}
