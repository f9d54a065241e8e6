//! Stores or finds a flow that the agent carries over from other maps. Only a program can give it a slot while others do the same.

use core::mem::offset_of;

use aya_ebpf::programs::TcContext;
use overlay_abi::services::CarriedFlow;

use crate::clock;
use crate::state::flow_table;

/// Returns whether the flow was stored, or found. In the second case, the frame has it.
#[inline(never)]
pub fn run(ctx: &TcContext) -> bool {
    let Ok(CarriedFlow { stores, key, flow, .. }) = &ctx.load(0) else { return false };
    if *stores != 0 {
        return flow_table::carry(key, flow);
    }
    let at = offset_of!(CarriedFlow, flow);
    // SAFETY: the copy is not used after the next call of the flow table.
    unsafe { flow_table::find(key, clock::now()) }.is_some_and(|found| ctx.store(at, &found.flow, 0).is_ok())
}
