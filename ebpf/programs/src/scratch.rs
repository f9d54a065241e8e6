//! Memory of each CPU for what the stack has no room for. It is one map, because a program may use only 64.

use core::arch::asm;

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;

use crate::atomic;

/// A part of the memory. Each has one user, who always asks for the same type.
pub struct Part<const START: usize, const END: usize>;

/// The agent reads the start of this one.
pub const CONTEXT: Part<0, 1024> = Part;
pub const SPARE_CONTEXT: Part<1024, 2048> = Part;
pub const FIRST_SEARCH: Part<2048, 2368> = Part;
pub const SECOND_SEARCH: Part<2368, 2688> = Part;
pub const THIRD_SEARCH: Part<2688, 3008> = Part;
pub const ATTEMPT: Part<3008, 3328> = Part;
pub const EVENT: Part<3328, 3648> = Part;
pub const TASKS: Part<3648, 3904> = Part;
pub const REPLY: Part<3904, 4608> = Part;
pub const ROUTE_PROBE: Part<4608, 4864> = Part;
pub const ROUTE: Part<4864, 4928> = Part;
pub const FAMILY: Part<4928, SIZE> = Part;
const SIZE: usize = 5120;

#[map]
static SCRATCH: PerCpuArray<[u64; SIZE / 8]> = PerCpuArray::with_max_entries(1, 0);

impl<const START: usize, const END: usize> Part<START, END> {
    /// The part's memory, which has room for a `T`.
    #[inline(always)]
    pub fn pointer<T>(self) -> Option<*mut T> {
        const { assert!(START + size_of::<T>() <= END && START.is_multiple_of(8) && align_of::<T>() <= 8) };
        let memory = atomic::checked(SCRATCH.get_ptr_mut(0)?);
        // SAFETY: the part lies in the map's value.
        Some(unsafe { memory.byte_add(START) }.cast())
    }

    /// What the part's user has left there, or zeros.
    ///
    /// # Safety
    /// Zeros must be a valid `T`, and all calls for this part must have the same `T`. Every call returns the same memory, so no earlier
    /// result may be used afterwards.
    #[inline(always)]
    pub unsafe fn get<'a, T>(self) -> Option<&'a mut T> {
        // SAFETY: the caller vouches for its own references, and no other program runs on this CPU until this one ends.
        self.pointer().map(|part| unsafe { &mut *part })
    }

    /// Returns the part that a global function has got as an argument, such that the verifier knows it as a map's value.
    ///
    /// # Safety
    /// `part` is from a mutable reference to this part, which its owner does not use while the result lives.
    #[inline(always)]
    pub unsafe fn reborrow<'a, T>(self, mut part: *mut T) -> Option<&'a mut T> {
        let same = atomic::checked(SCRATCH.get_ptr_mut(0)?).wrapping_byte_add(START);
        // SAFETY: both addresses are equal, so the instruction leaves the caller's pointer as it is.
        unsafe {
            asm!("{part} = {same}", part = inout(reg) part, same = in(reg) same, options(nostack));
            Some(&mut *part)
        }
    }
}
