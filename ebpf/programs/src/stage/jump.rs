//! The tail call to a stage. Each build has arrays of its own, so no packet meets the programs of two builds.

use core::arch::asm;

use aya_ebpf::bindings::bpf_func_id::BPF_FUNC_tail_call;
use aya_ebpf::macros::map;
use aya_ebpf::maps::ProgramArray;
use aya_ebpf::programs::{TcContext, XdpContext};
use overlay_abi::DropReason;
use overlay_abi::stage::Stage;

#[map]
static STAGES: ProgramArray = ProgramArray::with_max_entries(Stage::ALL.len() as u32, 0);
#[map]
static XDP_STAGES: ProgramArray = ProgramArray::with_max_entries(1, 0);

/// Runs the stage in this slot in place of the program. Returns only if the slot is empty.
#[inline(always)]
pub(super) fn jump<const SLOT: u32>(ctx: &TcContext) -> DropReason {
    tail_call::<SLOT>(ctx.skb.skb.cast(), &STAGES)
}

/// The same for XDP's only stage.
#[inline(always)]
pub(super) fn jump_to_end(ctx: &XdpContext) -> DropReason {
    tail_call::<0>(ctx.ctx.cast(), &XDP_STAGES)
}

/// The kernel turns a call with a constant slot into a direct jump. The compiler would merge such calls, so this one is assembly.
#[inline(always)]
fn tail_call<const SLOT: u32>(context: *mut (), array: &'static ProgramArray) -> DropReason {
    // SAFETY: the helper gets the context and an array of programs, and changes only the registers of a call.
    unsafe {
        asm!(
            "r3 = {slot}",
            "call {helper}",
            slot = const SLOT,
            helper = const BPF_FUNC_tail_call,
            inout("r1") context => _,
            inout("r2") core::ptr::from_ref(array) => _,
            out("r0") _, out("r3") _, out("r4") _, out("r5") _,
        );
    }
    DropReason::NoStage
}
