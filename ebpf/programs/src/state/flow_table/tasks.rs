//! What must be done for a flow once its packet has a verdict. Deep in a program, the stack has no room for it. Any task lets a flow in the
//! waiting room ask for a slot.

use super::lookup::Found;
use crate::scratch;

/// The flow was just stored.
pub const NEW: u32 = 1;
/// Its partners get its state.
pub const SHARE_STATE: u32 = 2;
/// Its client has completed the handshake.
pub const PROVEN: u32 = 4;

/// More than a packet causes, with those that tasks add.
pub const MAX_TASKS: u32 = 20;

#[derive(Clone, Copy)]
pub struct Task {
    pub slot: u32,
    /// The flow's stamp without the time.
    pub version: u32,
    pub bits: u32,
}

#[repr(C)]
struct Tasks {
    count: u64,
    list: [Task; MAX_TASKS as usize],
}

/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
unsafe fn of_this_cpu<'a>() -> Option<&'a mut Tasks> {
    // SAFETY: the part is used only here, and zeros are an empty list.
    unsafe { scratch::TASKS.get() }
}

/// False if the list is full. A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn add_task(found: *const Found, bits: u32) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null. Nothing that holds an earlier result calls this function.
    let (Some(found), Some(tasks)) = (unsafe { found.as_ref() }, unsafe { of_this_cpu() }) else {
        return false;
    };
    let Some(task) = tasks.list.get_mut(tasks.count as usize) else { return false };
    *task = Task { slot: found.slot, version: found.stamp.without_time(), bits };
    tasks.count += 1;
    true
}

#[inline(always)]
pub fn are_left() -> bool {
    // SAFETY: nothing that holds an earlier result calls this function.
    unsafe { of_this_cpu() }.is_some_and(|tasks| tasks.count != 0)
}

#[inline(always)]
pub fn get(n: u32) -> Option<Task> {
    // SAFETY: nothing that holds an earlier result calls this function.
    let tasks = unsafe { of_this_cpu() }.filter(|tasks| u64::from(n) < tasks.count)?;
    // Otherwise the compiler checks a copy of the index, and the verifier does not know its bound.
    tasks.list.get(core::hint::black_box(n as usize)).copied()
}

#[inline(always)]
pub fn clear() {
    // SAFETY: nothing that holds an earlier result calls this function.
    if let Some(tasks) = unsafe { of_this_cpu() } {
        tasks.count = 0;
    }
}
