//! For the part `ingress`: a source of raw frames, the sinks that count what a node has forwarded, and the least work
//! that XDP can do for a published port.

use aya_ebpf::Global;
use aya_ebpf::bindings::xdp_action::{XDP_ABORTED, XDP_DROP, XDP_PASS, XDP_TX};
use aya_ebpf::bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::helpers::{bpf_redirect, bpf_xdp_adjust_head};
use aya_ebpf::macros::{classifier, map, xdp};
use aya_ebpf::maps::{Array, HashMap};
use aya_ebpf::programs::{TcContext, XdpContext};
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip, vxlan};

use crate::{DATA_PORT, ENCAP_HEADERS, HEADER_WORDS, OUTER_LEN, read_between};

/// The switch's port that leads to the node.
#[unsafe(no_mangle)]
static SWITCH_PORT: Global<u32> = Global::new(0);
/// What each frame of the benchmark has where a TCP header would end.
#[unsafe(no_mangle)]
static SIGNATURE: Global<u32> = Global::new(0);

/// The number of those frames that the node has sent in VXLAN.
#[map]
static FORWARDED: Array<u64> = Array::with_max_entries(1, 0);
/// The packets of each flow, by its addresses, ports and protocol. The loader sets the size.
#[map]
static FLOWS: HashMap<[u32; 10], u64> = HashMap::with_max_entries(1, 0);

const ETHERTYPE: usize = 12;
const TRANSPORT4: usize = ethernet::LEN + ip::V4_LEN;
const TRANSPORT6: usize = ethernet::LEN + ip::V6_LEN;

/// Sends a datagram's payload to the node, which gets it as from a NIC: without a socket buffer.
#[xdp]
pub fn source(ctx: XdpContext) -> u32 {
    if read(&ctx, ETHERTYPE) != Some(ethernet::IPV4.to_be()) {
        return XDP_DROP;
    }
    // SAFETY: the context is valid, and the other arguments are plain numbers.
    unsafe {
        match bpf_xdp_adjust_head(ctx.ctx, (TRANSPORT4 + vxlan::UDP_LEN) as i32) {
            0 => bpf_redirect(SWITCH_PORT.load(), 0) as u32,
            _ => XDP_ABORTED,
        }
    }
}

#[xdp]
pub fn xdp_sink(ctx: XdpContext) -> u32 {
    if count_forwarded([ctx.data(), ctx.data_end()]).is_some() { XDP_DROP } else { XDP_PASS }
}

#[classifier]
pub fn tc_sink(ctx: TcContext) -> i32 {
    if count_forwarded([ctx.data(), ctx.data_end()]).is_some() { TC_ACT_SHOT as i32 } else { TC_ACT_UNSPEC }
}

/// Counts a frame of the benchmark in VXLAN. Returns `None` for other frames, such as those between the agents.
#[inline(always)]
fn count_forwarded(frame: [usize; 2]) -> Option<()> {
    const INNER: usize = vxlan::OUTER4_LEN;
    let is_ipv4 = read_between::<u16>(frame, INNER + ETHERTYPE)? == ethernet::IPV4.to_be();
    let transport = INNER + if is_ipv4 { TRANSPORT4 } else { TRANSPORT6 };
    if read_between::<u16>(frame, TRANSPORT4 + 2)? != DATA_PORT.to_be()
        || read_between::<u32>(frame, transport + tcp::LEN)? != SIGNATURE.load()
    {
        return None;
    }
    // SAFETY: the pointer is valid, and all these frames arrive on one CPU.
    unsafe { *FORWARDED.get_ptr_mut(0)? += 1 };
    Some(())
}

#[xdp]
pub fn drop_all(_ctx: XdpContext) -> u32 {
    XDP_DROP
}

/// Looks the flow up, and sends the packet back with constant outer headers.
#[xdp]
pub fn floor_forward(ctx: XdpContext) -> u32 {
    if track_flow(&ctx).is_none() {
        return XDP_PASS;
    }
    // SAFETY: the context is valid.
    if unsafe { bpf_xdp_adjust_head(ctx.ctx, -OUTER_LEN) } != 0 {
        return XDP_ABORTED;
    }
    let start = ctx.data();
    if start + 2 * HEADER_WORDS > ctx.data_end() {
        return XDP_ABORTED;
    }
    let headers = ENCAP_HEADERS.load();
    for word in 0..vxlan::OUTER4_LEN / 2 {
        // SAFETY: the comparison above shows that the headers lie within the frame.
        unsafe { (start as *mut u16).add(word).write(headers[word]) };
    }
    XDP_TX
}

/// Counts a packet of TCP or UDP in its flow. A SYN stores no flow.
#[inline(always)]
fn track_flow(ctx: &XdpContext) -> Option<()> {
    let mut key = [0; 10];
    let (protocol, flags): (u8, u8) = match u16::from_be(read(ctx, ETHERTYPE)?) {
        ethernet::IPV4 => {
            key[..3].copy_from_slice(&read::<[u32; 3]>(ctx, ethernet::LEN + 12)?);
            (read(ctx, ethernet::LEN + 9)?, read(ctx, TRANSPORT4 + tcp::FLAGS_AT)?)
        }
        ethernet::IPV6 => {
            key[..9].copy_from_slice(&read::<[u32; 9]>(ctx, ethernet::LEN + 8)?);
            (read(ctx, ethernet::LEN + 6)?, read(ctx, TRANSPORT6 + tcp::FLAGS_AT)?)
        }
        _ => return None,
    };
    if !matches!(protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return None;
    }
    key[9] = protocol.into();
    match FLOWS.get_ptr_mut(&key) {
        // SAFETY: the pointer is valid, and all these frames arrive on one CPU.
        Some(packets) => unsafe { *packets += 1 },
        None if protocol == ip::protocol::TCP && flags & tcp::SYN != 0 => {}
        None => FLOWS.insert(&key, &1, 0).ok()?,
    }
    Some(())
}

#[inline(always)]
fn read<T: Copy>(ctx: &XdpContext, offset: usize) -> Option<T> {
    read_between([ctx.data(), ctx.data_end()], offset)
}
