//! Judges a connection that a container had open before a policy selected it. Its packets do not tell who has opened it, so the agent
//! does.

use core::mem::offset_of;

use aya_ebpf::programs::TcContext;
use overlay_abi::policies::{OpenConnection, judged};

use crate::packet::context;
use crate::policy::{connection, stream};

/// Returns whether a flow was stored.
#[inline(never)]
pub fn run(ctx: &TcContext) -> bool {
    // SAFETY: nothing that holds an earlier result calls this function.
    let Some(packet) = (unsafe { context::spare() }) else { return false };
    let Ok(direction) = ctx.load::<u32>(offset_of!(OpenConnection, direction)) else { return false };
    let Ok(key) = ctx.load(offset_of!(OpenConnection, key)) else { return false };
    packet.key = key;
    if packet.key.destination_port == 0 {
        return stream::note_socket(packet);
    }
    connection::adopt(packet, direction as u8 & judged::DIRECTION)
}
