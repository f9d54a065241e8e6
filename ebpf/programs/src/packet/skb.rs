//! The packet of a tc program. All access goes through the kernel's helpers, which also reach data that is not linear, and
//! which copy a cloned packet only where it is written.

use aya_ebpf::bindings::{__sk_buff, BPF_F_INGRESS};
use aya_ebpf::helpers::{
    bpf_redirect, bpf_redirect_peer, bpf_set_hash, bpf_skb_change_head, bpf_skb_change_proto,
    bpf_skb_change_tail, bpf_skb_change_type, bpf_skb_load_bytes, bpf_skb_vlan_pop,
};
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_packet::{ethernet, ip};

/// What a program does with a packet that it does not drop. It ends the packet's way, or names the [stage](crate::stage) that follows.
///
/// It has the size of a [`DropReason`], so no part of an [`Outcome`] is undefined. The compiler would fill such a part from any
/// register, and the verifier refuses that if the register is unset or has a pointer. No drop reason has one of its numbers.
#[repr(u32)]
#[derive(Clone, Copy)]
pub enum Verdict {
    /// The next program at this hook decides, or the kernel.
    Pass = 1 << 8,
    /// The packet goes where the last redirect helper said. If that is an endpoint, it is delivered first.
    Redirect,
    /// The packet was for the program itself.
    Consumed,
    ToIngress,
    ToBackend,
    ToReply,
    ToNat64,
    ToReturn,
    ToVip,
    ToEgress,
    ToFloating,
    ToMulticast,
}

pub type Outcome = Result<Verdict, DropReason>;

/// The index of the loopback device, in every network namespace.
pub const LOOPBACK: u32 = 1;

/// The kernel's metadata of the packet.
#[inline(always)]
pub fn metadata(ctx: &TcContext) -> &__sk_buff {
    // SAFETY: the kernel hands every program a valid context.
    unsafe { &*ctx.skb.skb }
}

/// Whether the kernel merged several packets into this one (GRO), or will cut it into segments (GSO).
#[inline(always)]
pub fn is_gso(ctx: &TcContext) -> bool {
    metadata(ctx).gso_size != 0
}

/// Sets the packet's flow hash, so that the kernel need not compute one.
#[inline(always)]
pub fn set_hash(ctx: &TcContext, hash: u32) {
    // SAFETY: the context is valid.
    unsafe { bpf_set_hash(ctx.skb.skb, hash) };
}

/// Whether the frame belongs to a VLAN. The kernel removes a tag before a program runs, and keeps it in the metadata. Some switches
/// add a tag that has only a priority (VLAN 0). Such a tag means nothing here, and is removed.
#[inline(always)]
pub fn is_in_vlan(ctx: &TcContext) -> bool {
    const ID: u32 = 0xfff;
    if metadata(ctx).vlan_present == 0 {
        return false;
    }
    if metadata(ctx).vlan_tci & ID != 0 {
        return true;
    }
    // SAFETY: the context is valid.
    unsafe { bpf_skb_vlan_pop(ctx.skb.skb) };
    false
}

/// The number of packets on the wire that this one stands for.
#[inline(always)]
pub fn packets(ctx: &TcContext) -> u64 {
    u64::from(metadata(ctx).gso_segs.max(1))
}

/// The frame's length without its Ethernet header.
#[inline(always)]
pub fn bytes(ctx: &TcContext) -> u64 {
    u64::from(ctx.len().saturating_sub(ethernet::LEN as u32))
}

/// The origin of packets that came in through the underlay device. Any number but 0 would do.
pub const FROM_UNDERLAY: u32 = 0x6f76;
/// The origin of packets that an endpoint sends to the host.
pub const FROM_ENDPOINT: u32 = 0x6f77;
/// The origin of packets that may leave the host only from a floating address.
pub const FOR_EGRESS_IP: u32 = 0x6f78;
/// The origin of packets that the host's firewall has admitted.
pub const FROM_FIREWALL: u32 = 0x6f79;

/// Tells `tc_overlay` where the packet comes from. The kernel keeps `tc_index` with the packet, and neither a firewall nor a
/// socket can write it, as they can the mark.
#[inline(always)]
pub fn set_origin(ctx: &TcContext, origin: u32) {
    // SAFETY: the kernel hands every program a valid context, and allows this field to be written.
    unsafe { (*ctx.skb.skb).tc_index = origin };
}

#[inline(always)]
pub fn set_priority(ctx: &TcContext, priority: u32) {
    // SAFETY: as in `set_origin`.
    unsafe { (*ctx.skb.skb).priority = priority };
}

const PACKET_HOST: u32 = 0;
const PACKET_BROADCAST: u32 = 1;

/// Keeps the network stack from answering the packet with a reset or an error.
#[inline(always)]
pub fn count_as_broadcast(ctx: &TcContext) {
    // A frame for another host stays one, which the stack drops.
    if is_for_host(ctx) {
        // SAFETY: the context is valid.
        unsafe { bpf_skb_change_type(ctx.skb.skb, PACKET_BROADCAST) };
    }
}

/// Whether the frame is for the MAC address of the device on which it has arrived.
#[inline(always)]
pub fn is_for_host(ctx: &TcContext) -> bool {
    metadata(ctx).pkt_type == PACKET_HOST
}

/// Makes the network stack that gets the packet take it for its own, whatever the destination MAC address is.
#[inline(always)]
pub fn accept(ctx: &TcContext) {
    if !is_for_host(ctx) {
        // SAFETY: the context is valid.
        unsafe { bpf_skb_change_type(ctx.skb.skb, PACKET_HOST) };
    }
}

/// Whether the packet has this origin. The answer is yes only once: the packet may leave the host and come to another one in the same
/// memory, as between virtual machines or containers.
#[inline(always)]
pub fn take_origin(ctx: &TcContext, wanted: u32) -> bool {
    let has_it = origin(ctx) == wanted;
    if has_it {
        set_origin(ctx, 0);
    }
    has_it
}

/// The packet's origin, if a program has set one.
#[inline(always)]
pub fn origin(ctx: &TcContext) -> u32 {
    metadata(ctx).tc_index
}

/// Reads `N` bytes at an offset from the start of the frame.
#[inline(always)]
pub fn load<const N: usize>(ctx: &TcContext, offset: usize) -> Result<[u8; N], DropReason> {
    ctx.load::<[u8; N]>(offset).map_err(|_| DropReason::Truncated)
}

/// Reads bytes at an offset from the start of the frame, into memory that is not on the stack.
#[inline(always)]
pub fn load_into(ctx: &TcContext, offset: usize, bytes: &mut [u8]) -> Result<(), DropReason> {
    // SAFETY: the context is valid, and the slice has room for its length.
    let result = unsafe {
        bpf_skb_load_bytes(ctx.skb.skb.cast(), offset as u32, bytes.as_mut_ptr().cast(), bytes.len() as u32)
    };
    if result == 0 { Ok(()) } else { Err(DropReason::Truncated) }
}

/// Lets the program read the frame's first bytes in place, or as many as it has. Some drivers leave inner headers in pages.
#[inline(always)]
pub fn pull(ctx: &TcContext, length: usize) {
    // Without memory for that, the bytes stay where they are.
    let _ = ctx.pull_data(ctx.len().min(length as u32));
}

/// Reads the IP header at `offset`. The packet may be shorter than the header says. False if there is no header of that
/// address family.
#[inline(always)]
pub fn load_ip_header(ctx: &TcContext, offset: usize, v4: bool, header: &mut ip::Header) -> bool {
    let bytes = header.bytes_mut();
    // The kernel clears the destination of a read that fails, so a short IPv4 packet is read again without the rest.
    let whole = load_into(ctx, offset, bytes).is_ok()
        || v4 && load_into(ctx, offset, &mut bytes[..ip::V4_LEN]).is_ok();
    whole && header.is_valid(v4)
}

/// Writes numbers at an offset from the start of the frame.
#[inline(always)]
pub fn store<T: Copy, const N: usize>(
    ctx: &TcContext,
    offset: usize,
    numbers: &[T; N],
) -> Result<(), DropReason> {
    ctx.store(offset, numbers, 0).map_err(|_| DropReason::RewriteFailed)
}

/// Swaps source and destination of the IP header at `start`. No checksum changes, since a sum does not depend on the order.
#[inline(always)]
pub fn swap_addresses(ctx: &TcContext, start: usize, v4: bool) -> Result<(), DropReason> {
    if v4 { swap::<4>(ctx, start + 12) } else { swap::<16>(ctx, start + 8) }
}

/// Swaps the `N` bytes at `offset` with the next `N`.
#[inline(always)]
fn swap<const N: usize>(ctx: &TcContext, offset: usize) -> Result<(), DropReason> {
    let (first, second) = (load::<N>(ctx, offset)?, load::<N>(ctx, offset + N)?);
    store(ctx, offset, &second)?;
    store(ctx, offset + N, &first)
}

/// Cuts or extends the frame to a length in bytes.
#[inline(always)]
pub fn resize(ctx: &TcContext, len: usize) -> Result<(), DropReason> {
    // SAFETY: the context is valid.
    match unsafe { bpf_skb_change_tail(ctx.skb.skb, len as u32, 0) } {
        0 => Ok(()),
        _ => Err(DropReason::RewriteFailed),
    }
}

/// Adds bytes to the start of a packet of a device without Ethernet headers. False if the kernel has no memory for that.
#[inline(always)]
pub fn add_to_start(ctx: &TcContext, bytes: usize) -> bool {
    // SAFETY: the context is valid.
    unsafe { bpf_skb_change_head(ctx.skb.skb, bytes as u32, 0) == 0 }
}

/// Makes the kernel take the packet for one of this address family. If it was one of the other family, the kernel changes the length
/// of the IP header in front. Returns by how many bytes. Since Linux 6.3, flags of [`adjust_room`] could do the same.
#[inline(always)]
pub fn set_family(ctx: &TcContext, v4: bool) -> Result<i32, DropReason> {
    let protocol = if v4 { ethernet::IPV4 } else { ethernet::IPV6 }.to_be();
    if metadata(ctx).protocol == u32::from(protocol) {
        return Ok(0);
    }
    // SAFETY: the context is valid.
    if unsafe { bpf_skb_change_proto(ctx.skb.skb, protocol, 0) } != 0 {
        return Err(DropReason::DecapFailed);
    }
    let difference = (ip::V6_LEN - ip::V4_LEN) as i32;
    Ok(if v4 { -difference } else { difference })
}

/// Inserts `by` bytes behind the Ethernet header, or removes them if `by` is negative.
#[inline(always)]
pub fn adjust_room(ctx: &TcContext, by: i32, flags: u64, failure: DropReason) -> Result<(), DropReason> {
    const BPF_ADJ_ROOM_MAC: u32 = 1;
    ctx.adjust_room(by, BPF_ADJ_ROOM_MAC, flags).map_err(|_| failure)
}

/// Sends the frame out of a device.
#[inline(always)]
pub fn redirect_to(ifindex: u32) -> Verdict {
    // SAFETY: the helper takes plain numbers. If the device is gone, the kernel drops the frame.
    unsafe { bpf_redirect(ifindex, 0) };
    Verdict::Redirect
}

/// Sends a copy of the frame out of a device. The programs on that device run before this returns.
#[inline(always)]
pub fn copy_to(ctx: &TcContext, ifindex: u32) {
    // A device that is gone or full loses its copy, and the others still get theirs.
    let _ = ctx.clone_redirect(ifindex, 0);
}

/// Sends the frame back out of the device that it came in through.
#[inline(always)]
pub fn redirect_back(ctx: &TcContext) -> Verdict {
    redirect_to(metadata(ctx).ifindex)
}

/// Delivers the frame to the endpoint behind a host device. The mark belongs to the host, so it is cleared. Older kernels do not
/// compare the destination MAC address again, and so would drop a packet from another endpoint of this node.
#[inline(always)]
pub fn redirect_to_endpoint(ctx: &TcContext, ifindex: u32) -> Verdict {
    ctx.set_mark(0);
    accept(ctx);
    // SAFETY: the helper takes plain numbers. If the device is gone, the kernel drops the frame.
    unsafe { bpf_redirect_peer(ifindex, 0) };
    Verdict::Redirect
}

/// Delivers the frame to the host's own network stack, as if it had come in through a device.
#[inline(always)]
pub fn redirect_to_ingress(ifindex: u32) {
    // SAFETY: the helper takes plain numbers. If the device is gone, the kernel drops the frame.
    unsafe { bpf_redirect(ifindex, u64::from(BPF_F_INGRESS)) };
}
