//! BPF programs for the ports of the lab's switch, and those that stand for other software's on a node.
#![no_std]
#![no_main]

use aya_ebpf::bindings::{TC_ACT_OK, TC_ACT_SHOT, TC_ACT_UNSPEC, xdp_action};
use aya_ebpf::helpers::bpf_skb_vlan_push;
use aya_ebpf::macros::{classifier, xdp};
use aya_ebpf::programs::{TcContext, XdpContext};

/// The ethertype of a VLAN tag.
const VLAN: u16 = 0x8100;
/// A tag with priority 3 and without a VLAN.
const PRIORITY: u16 = 3 << 13;

/// Passes every packet. Ports with this program receive the frames that XDP programs send at the other end of the veth
/// pair. The kernel queues such frames in a ring, and only a device with an XDP program or with GRO reads that ring
/// (drivers/net/veth.c).
#[xdp]
pub fn pass(_: XdpContext) -> u32 {
    xdp_action::XDP_PASS
}

/// Adds a priority tag to every frame that leaves the port.
#[classifier]
pub fn tag(ctx: TcContext) -> i32 {
    // SAFETY: the context is valid.
    unsafe { bpf_skb_vlan_push(ctx.skb.skb, VLAN.to_be(), PRIORITY) };
    TC_ACT_UNSPEC
}

/// Gives every packet to the host, past all later programs.
#[classifier]
pub fn ends_chain(_: TcContext) -> i32 {
    TC_ACT_OK
}

/// Drops every packet.
#[classifier]
pub fn drops_all(_: TcContext) -> i32 {
    TC_ACT_SHOT
}

/// Drops UDP over IPv4 to the data port, as a filter against floods may.
#[xdp]
pub fn drops_vxlan(ctx: XdpContext) -> u32 {
    const PORT_AT: usize = 14 + 20 + 2;
    // SAFETY: the bytes are read only if the packet has them.
    let is_vxlan = ctx.data() + PORT_AT + 2 <= ctx.data_end()
        && unsafe { *((ctx.data() + PORT_AT) as *const u16) } == 4789_u16.to_be();
    if is_vxlan { xdp_action::XDP_DROP } else { xdp_action::XDP_PASS }
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
