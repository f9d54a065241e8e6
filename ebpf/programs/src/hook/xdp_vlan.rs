//! XDP on the NIC below a VLAN. The program removes the VLAN's tag (IEEE 802.1Q), handles the frame as the VLAN's device would get it,
//! and puts the tag back. Frames of other VLANs, and those without a tag, are not the underlay's.

use aya_ebpf::bindings::{xdp_action, xdp_md};
use aya_ebpf::programs::XdpContext;
use overlay_abi::DropReason;
use overlay_abi::notes::Count;

use crate::packet::xdp;
use crate::state::{events, notes};

/// Both MAC addresses, which the tag follows.
type Macs = [u32; 3];

const TAG_LEN: i32 = 4;
/// A tag's type, and the bits of its type and its id. The others have the priority.
const TYPE: u32 = 0x8100_0000;
const TYPE_AND_ID: u32 = 0xffff_0fff;

/// Removes the tag and returns it, or 0 if the underlay is no VLAN. `None` if the frame is not the underlay's.
#[inline(always)]
pub fn remove_tag(ctx: &XdpContext) -> Option<u32> {
    match notes::read(Count::XdpVlan) {
        0 => Some(0),
        id => Some(pop_vlan_tag(ctx.ctx, id as u32)).filter(|tag| *tag != 0),
    }
}

/// Gives the tag back to a frame that stays on this NIC, and returns the action.
#[inline(always)]
pub fn restore_tag(ctx: &XdpContext, tag: u32, action: xdp_action::Type) -> xdp_action::Type {
    if tag == 0 || !matches!(action, xdp_action::XDP_PASS | xdp_action::XDP_TX) || push_vlan_tag(ctx.ctx, tag)
    {
        return action;
    }
    events::count_drop(DropReason::EncapFailed);
    xdp_action::XDP_DROP
}

/// This and the next one are [global](crate::packet::global) functions, so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn pop_vlan_tag(frame: *mut xdp_md, id: u32) -> u32 {
    let ctx = &XdpContext::new(frame);
    let Some([macs @ .., tag]) = xdp::load::<[u32; 4]>(ctx, 0) else { return 0 };
    let is_removed = u32::from_be(tag) & TYPE_AND_ID == TYPE | id
        && xdp::move_start(ctx, TAG_LEN)
        && xdp::store::<Macs>(ctx, 0, macs);
    if is_removed { tag } else { 0 }
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn push_vlan_tag(frame: *mut xdp_md, tag: u32) -> bool {
    let ctx = &XdpContext::new(frame);
    let Some([first, second, third]) = xdp::load::<Macs>(ctx, 0) else { return false };
    xdp::move_start(ctx, -TAG_LEN) && xdp::store(ctx, 0, [first, second, third, tag])
}
