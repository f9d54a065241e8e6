//! The *floor*: the least work that tc programs can do to carry IPv4 packets of two endpoints through a VXLAN tunnel.
//! They use the same kernel helpers as the overlay, but have no lookups, no checks and no counters, and ignore MTU and
//! ECN. The loader sets all addresses in advance.
//!
//! These programs are only for the benchmark: they trust every packet.
#![no_std]
#![no_main]

mod ingress;
mod switch;

use aya_ebpf::Global;
use aya_ebpf::bindings::{
    __sk_buff, BPF_F_ADJ_ROOM_DECAP_L3_IPV4, BPF_F_ADJ_ROOM_ENCAP_L2_ETH, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4,
    BPF_F_ADJ_ROOM_ENCAP_L4_UDP, BPF_F_ADJ_ROOM_FIXED_GSO, TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC,
};
use aya_ebpf::helpers::{bpf_redirect, bpf_redirect_peer};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use overlay_packet::{checksum, ethernet, ip, vxlan};

/// The underlay's device.
#[unsafe(no_mangle)]
static UNDERLAY: Global<u32> = Global::new(0);
/// The host's end of the endpoint's veth pair.
#[unsafe(no_mangle)]
static HOST_END: Global<u32> = Global::new(0);
/// All headers in front of an endpoint's IP packet on the underlay, as words in network byte order. The source port
/// and the lengths are 0, also in the checksum.
#[unsafe(no_mangle)]
static ENCAP_HEADERS: Global<[u16; HEADER_WORDS]> = Global::new([0; HEADER_WORDS]);
/// The Ethernet header of packets that the endpoint receives, as words in network byte order.
#[unsafe(no_mangle)]
static DELIVERY_HEADER: Global<[u16; ETHERNET_WORDS]> = Global::new([0; ETHERNET_WORDS]);

const ETHERNET_WORDS: usize = ethernet::LEN / 2;
const HEADER_WORDS: usize = vxlan::OUTER4_LEN / 2 + ETHERNET_WORDS;
/// The indexes of fields in [`ENCAP_HEADERS`].
const IP_LENGTH: usize = 8;
const IP_CHECKSUM: usize = 12;
const SOURCE_PORT: usize = 17;
const UDP_LENGTH: usize = 19;

const DATA_PORT: u16 = 4789;
/// The kernel's packet types for broadcast and multicast MAC addresses (linux/if_packet.h).
const GROUP_PACKET_TYPES: [u32; 2] = [1, 2];

const OUTER_LEN: i32 = vxlan::OUTER4_LEN as i32;
const BPF_ADJ_ROOM_MAC: u32 = 1;
const ENCAP_FLAGS: u64 = BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 as u64
    | BPF_F_ADJ_ROOM_ENCAP_L4_UDP as u64
    | BPF_F_ADJ_ROOM_ENCAP_L2_ETH as u64
    | BPF_F_ADJ_ROOM_FIXED_GSO as u64
    | (ethernet::LEN as u64) << 56;
const DECAP_FLAGS: u64 = BPF_F_ADJ_ROOM_DECAP_L3_IPV4 as u64 | BPF_F_ADJ_ROOM_FIXED_GSO as u64;

/// Sends an endpoint's packets into the tunnel.
#[classifier]
pub fn floor_send(ctx: TcContext) -> i32 {
    let skb = skb(&ctx);
    if !is_ipv4(skb) || GROUP_PACKET_TYPES.contains(&skb.pkt_type) {
        return TC_ACT_UNSPEC;
    }
    if encap(&ctx) { send_to_underlay() } else { TC_ACT_SHOT as i32 }
}

/// Delivers packets from the tunnel to the endpoint.
#[classifier]
pub fn floor_receive(ctx: TcContext) -> i32 {
    if !is_ipv4(skb(&ctx)) || !is_vxlan(&ctx) {
        return TC_ACT_UNSPEC;
    }
    if decap(&ctx) { deliver() } else { TC_ACT_SHOT as i32 }
}

/// Encapsulates the packet.
#[inline(always)]
fn encap(ctx: &TcContext) -> bool {
    let skb = skb(ctx);
    let mut headers = ENCAP_HEADERS.load();
    let length = wire_length(skb, ip::V4_LEN + vxlan::UDP_LEN + vxlan::LEN);
    headers[IP_LENGTH] = length;
    headers[IP_CHECKSUM] = checksum::update(headers[IP_CHECKSUM], 0, length);
    headers[SOURCE_PORT] = vxlan::source_port(skb.hash).to_be();
    headers[UDP_LENGTH] = wire_length(skb, vxlan::UDP_LEN + vxlan::LEN);
    ctx.adjust_room(OUTER_LEN, BPF_ADJ_ROOM_MAC, ENCAP_FLAGS).is_ok() && ctx.store(0, &headers, 0).is_ok()
}

/// Removes the outer headers.
#[inline(always)]
fn decap(ctx: &TcContext) -> bool {
    ctx.adjust_room(-OUTER_LEN, BPF_ADJ_ROOM_MAC, DECAP_FLAGS).is_ok()
        && ctx.store(0, &DELIVERY_HEADER.load(), 0).is_ok()
}

/// Tells whether an IPv4 packet is VXLAN.
#[inline(always)]
fn is_vxlan(ctx: &TcContext) -> bool {
    const UDP: usize = ethernet::LEN + ip::V4_LEN;
    let [protocol] = read::<[u8; 1]>(ctx, ethernet::LEN + 9).unwrap_or_default();
    let port = read::<[u8; 2]>(ctx, UDP + 2).unwrap_or_default();
    protocol == ip::protocol::UDP && u16::from_be_bytes(port) == DATA_PORT
}

#[inline(always)]
fn send_to_underlay() -> i32 {
    // SAFETY: all arguments are plain numbers.
    unsafe { bpf_redirect(UNDERLAY.load(), 0) };
    TC_ACT_REDIRECT as i32
}

#[inline(always)]
fn deliver() -> i32 {
    // SAFETY: all arguments are plain numbers.
    unsafe { bpf_redirect_peer(HOST_END.load(), 0) };
    TC_ACT_REDIRECT as i32
}

#[inline(always)]
fn skb(ctx: &TcContext) -> &__sk_buff {
    // SAFETY: the kernel hands every program a valid context.
    unsafe { &*ctx.skb.skb }
}

#[inline(always)]
fn is_ipv4(skb: &__sk_buff) -> bool {
    skb.protocol == u32::from(ethernet::IPV4.to_be())
}

/// The length of the frame and `headers` in network byte order. Returns 0 if it does not fit the field: the kernel
/// still has to segment such a packet, and then writes the length of each segment.
#[inline(always)]
fn wire_length(skb: &__sk_buff, headers: usize) -> u16 {
    u16::try_from(skb.len as usize + headers).unwrap_or(0).to_be()
}

/// Reads a value at an offset from the start of the frame, without calling a helper.
#[inline(always)]
fn read<T: Copy>(ctx: &TcContext, offset: usize) -> Option<T> {
    read_between([ctx.data(), ctx.data_end()], offset)
}

/// The same in the frame with this start and end.
#[inline(always)]
fn read_between<T: Copy>([start, end]: [usize; 2], offset: usize) -> Option<T> {
    let start = start + offset;
    if start + size_of::<T>() > end {
        return None;
    }
    // SAFETY: the comparison above shows that the value lies within the packet's linear data.
    Some(unsafe { (start as *const T).read_unaligned() })
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
