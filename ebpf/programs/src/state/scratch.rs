//! Memory of each CPU for what the stack has no room for. It is one map, because a program may use only 64.

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;

/// The users of the memory. Each has an element, and always asks for the same type.
#[derive(Clone, Copy)]
pub enum Slot {
    FirstSearch,
    SecondSearch,
    ThirdSearch,
    Attempt,
    Event,
}

type Room = [u64; 40];

#[map]
static SCRATCH: PerCpuArray<Room> = PerCpuArray::with_max_entries(Slot::Event as u32 + 1, 0);

/// What the slot's user has left there, or zeros.
///
/// # Safety
/// Zeros must be a valid `T`, and all calls with this slot must have the same `T`.
#[inline(always)]
pub unsafe fn get<T>(slot: Slot) -> Option<&'static mut T> {
    const { assert!(size_of::<T>() <= size_of::<Room>() && align_of::<T>() <= align_of::<Room>()) };
    // SAFETY: the element has room for a `T`, and no other program runs on this CPU until this one ends.
    SCRATCH.get_ptr_mut(slot as u32).map(|room| unsafe { &mut *room.cast() })
}
