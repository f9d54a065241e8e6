//! Programs for `make bench`, which are no part of the data path. Each restores its packet first, so that the kernel can run it
//! any number of times with the same one.

use aya_ebpf::bindings::xdp_action;
use aya_ebpf::helpers::{bpf_redirect, bpf_xdp_adjust_head, bpf_xdp_get_buff_len};
use aya_ebpf::macros::{map, xdp};
use aya_ebpf::maps::Array;
use aya_ebpf::programs::XdpContext;
use overlay_abi::services::{Flow, FlowKey, scope};
use overlay_packet::{Address, ethernet, vxlan};

use crate::clock;
use crate::hook::xdp_underlay;
use crate::packet::xdp;
use crate::state::{flow_table, follow_up};

/// The length of the smallest Ethernet frame, without its checksum.
const LENGTH: i32 = 60;
/// Offsets in an IPv4 packet: of the source address, and of the ports.
const SOURCE_AT: usize = ethernet::LEN + 12;
const PORTS_AT: usize = ethernet::LEN + 20;
/// The number of flows from one client address.
const PORTS: u32 = 1 << 15;

/// The flows whose packets the programs get in turn.
#[repr(C)]
struct Turns {
    /// The number of flows.
    flows: u32,
    /// The next flow.
    next: u32,
    /// The first destination port.
    port: u32,
    /// The number of destination ports.
    ports: u32,
}

#[map]
static TURNS: Array<Turns> = Array::with_max_entries(1, 0);

/// Restores the packet and nothing else. The other programs take this time as well.
#[xdp(frags)]
pub fn measured_pass(ctx: XdpContext) -> u32 {
    measured(&ctx, |_| xdp_action::XDP_PASS)
}

/// The program of the data path.
#[xdp(frags)]
pub fn measured_underlay(ctx: XdpContext) -> u32 {
    measured(&ctx, |ctx| follow_up::after(xdp_underlay::run(ctx)))
}

/// The program of the data path without the code that reports packets.
#[xdp(frags)]
pub fn measured_without_reports(ctx: XdpContext) -> u32 {
    measured(&ctx, |ctx| follow_up::after(xdp_underlay::forward(ctx)))
}

/// The minimum for a new flow in a full table: it is stored in the slot of an old one.
#[xdp(frags)]
pub fn measured_store(ctx: XdpContext) -> u32 {
    measured(&ctx, |ctx| {
        let send = || {
            flow_table::claim(&flow_key(ctx)?, &Flow { seen: clock::now(), ..Flow::default() });
            follow_up::run();
            encapsulate(ctx)
        };
        send().unwrap_or(xdp_action::XDP_ABORTED)
    })
}

/// The key of the packet's flow.
#[inline(always)]
fn flow_key(ctx: &XdpContext) -> Option<FlowKey> {
    let (header, [from, to]) = (xdp::ip4(ctx, ethernet::LEN)?, xdp::ports(ctx, PORTS_AT)?);
    Some(FlowKey::new(scope::INGRESS, 0, header.protocol, (header.source, from), (header.destination, to)))
}

#[inline(always)]
fn measured(ctx: &XdpContext, program: impl FnOnce(&XdpContext) -> u32) -> u32 {
    if restore(ctx).is_none() { xdp_action::XDP_ABORTED } else { program(ctx) }
}

/// Removes the headers that the last run has added, and writes the addresses and ports of the next flow.
#[inline(always)]
fn restore(ctx: &XdpContext) -> Option<()> {
    // SAFETY: the context is valid.
    let grown = unsafe { bpf_xdp_get_buff_len(ctx.ctx) } as i32 - LENGTH;
    // SAFETY: the context is valid.
    if unsafe { bpf_xdp_adjust_head(ctx.ctx, grown) } != 0 {
        return None;
    }
    // SAFETY: no other program runs on this CPU until this one ends.
    let turns = unsafe { &mut *TURNS.get_ptr_mut(0)? };
    let flow = turns.next;
    turns.next = if flow + 1 < turns.flows { flow + 1 } else { 0 };
    let client = [198, 18, (flow / PORTS) as u8, 7];
    store(ctx, SOURCE_AT, client)?;
    let to = turns.port + if turns.ports > 1 { flow % turns.ports } else { 0 };
    store(ctx, PORTS_AT, [(PORTS + flow % PORTS) as u16, to as u16].map(u16::to_be))
}

#[inline(always)]
fn encapsulate(ctx: &XdpContext) -> Option<u32> {
    let outer = vxlan::OuterHeaders {
        source: Address::v4([192, 0, 2, 1]),
        destination: Address::v4([192, 0, 2, 2]),
        source_port: 50_000,
        destination_port: 4789,
        vni: 100,
        ecn: 0,
        inner_length: LENGTH as usize,
    };
    let inner = ethernet::Header::new([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2], ethernet::IPV4);
    // SAFETY: the context is valid.
    if unsafe { bpf_xdp_adjust_head(ctx.ctx, -(vxlan::OUTER4_LEN as i32)) } != 0 {
        return None;
    }
    store(ctx, 0, outer.v4(&inner))?;
    // SAFETY: the helper takes plain numbers.
    Some(unsafe { bpf_redirect(1, 0) } as u32)
}

#[inline(always)]
fn store<T: Copy>(ctx: &XdpContext, at: usize, value: T) -> Option<()> {
    let start = ctx.data() + at;
    if start + size_of::<T>() > ctx.data_end() {
        return None;
    }
    // SAFETY: the value lies between the packet's start and end. The comparison proves it to the verifier.
    unsafe { *(start as *mut T) = value };
    Some(())
}
