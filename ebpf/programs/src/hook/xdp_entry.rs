//! The program that the card's driver knows. It only jumps to [`super::xdp_underlay`].
//!
//! Many drivers restart the card when they get a program, and some also when they get another one. So this program stays
//! through all upgrades, and the agents change what it jumps to. It must never need a change itself.

use aya_ebpf::bindings::xdp_action;
use aya_ebpf::macros::map;
use aya_ebpf::maps::ProgramArray;
use aya_ebpf::programs::XdpContext;

#[map]
static XDP_SLOT: ProgramArray = ProgramArray::with_max_entries(1, 0);

#[inline(always)]
pub fn run(ctx: &XdpContext) -> xdp_action::Type {
    // SAFETY: the kernel admits only XDP programs to the map. The call returns only if the slot is empty.
    unsafe { XDP_SLOT.tail_call(ctx, 0) };
    xdp_action::XDP_PASS
}
