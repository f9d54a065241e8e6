//! Memory of each CPU for what the stack has no room for. It is one map, because a program may use only 64.

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;

use crate::atomic;

/// A part of the memory. Each has one user, who always asks for the same type.
pub struct Part<const START: usize, const END: usize>;

/// The agent reads the start of this one.
pub const CONTEXT: Part<0, 5120> = Part;
pub const SPARE_CONTEXT: Part<5120, 10_240> = Part;
pub const FIRST_SEARCH: Part<10_240, 10_560> = Part;
pub const SECOND_SEARCH: Part<10_560, 10_880> = Part;
pub const THIRD_SEARCH: Part<10_880, 11_200> = Part;
pub const ATTEMPT: Part<11_200, 11_520> = Part;
pub const EVENT: Part<11_520, 11_840> = Part;
pub const TASKS: Part<11_840, 12_096> = Part;
pub const REPLY: Part<12_096, SIZE> = Part;
const SIZE: usize = 12_800;

#[map]
static SCRATCH: PerCpuArray<[u64; SIZE / 8]> = PerCpuArray::with_max_entries(1, 0);

impl<const START: usize, const END: usize> Part<START, END> {
    /// What the part's user has left there, or zeros.
    ///
    /// # Safety
    /// Zeros must be a valid `T`, and all calls for this part must have the same `T`.
    #[inline(always)]
    pub unsafe fn get<T>(self) -> Option<&'static mut T> {
        const { assert!(START + size_of::<T>() <= END && START.is_multiple_of(8) && align_of::<T>() <= 8) };
        let memory = atomic::checked(SCRATCH.get_ptr_mut(0)?);
        // SAFETY: the part has room for a `T`, and no other program runs on this CPU until this one ends.
        Some(unsafe { &mut *memory.byte_add(START).cast() })
    }
}
