//! Stores a flow that the agent carries over from other maps. Only a program can give it a place while others do the same.

use aya_ebpf::programs::TcContext;
use overlay_abi::services::CarriedFlow;

use crate::maps;
use crate::state::flow_table;

/// Returns whether the flow was stored.
#[inline(always)]
pub fn run(ctx: &TcContext) -> bool {
    let Ok(CarriedFlow { key, flow, .. }) = &ctx.load(0) else { return false };
    flow_table::put(key, flow);
    maps::flow(key).is_some()
}
