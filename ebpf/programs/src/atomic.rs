//! Atomic changes of numbers that programs on several CPUs share. Rust's atomic types lack them for BPF.

use core::arch::asm;
use core::cell::UnsafeCell;

/// Adds to a number, and returns its old value.
#[inline(always)]
pub fn add(number: &UnsafeCell<u64>, mut change: i64) -> u64 {
    // SAFETY: the instruction reads and writes the number alone, and does not touch the stack.
    unsafe {
        asm!(
            "{change} = atomic_fetch_add((u64 *)({number} + 0), {change})",
            number = in(reg) number.get(),
            change = inout(reg) change,
            options(nostack),
        );
    }
    change as u64
}

/// Writes `new` if the number is `expected`. Returns what it was.
#[inline(always)]
pub fn compare_exchange(number: &UnsafeCell<u64>, mut expected: u64, new: u64) -> u64 {
    // SAFETY: as in `add`. The instruction always uses r0.
    unsafe {
        asm!(
            "r0 = cmpxchg_64({number} + 0, r0, {new})",
            number = in(reg) number.get(),
            new = in(reg) new,
            inout("r0") expected,
            options(nostack),
        );
    }
    expected
}

/// Keeps earlier reads before later reads, and all earlier accesses before later writes.
///
/// x86-64 does that by itself. BPF has no barrier before Linux 6.15, but an atomic instruction that returns a value is one.
#[inline(always)]
pub fn fence() {
    if cfg!(bpf_target_arch = "x86_64") {
        barrier();
    } else {
        add(&UnsafeCell::new(0), 0);
    }
}

/// Keeps the compiler from moving accesses to memory across it.
#[inline(always)]
pub fn barrier() {
    // SAFETY: this does nothing.
    unsafe { asm!("", options(nostack)) };
}

/// Keeps the compiler from computing with a pointer before its check for null, which the verifier forbids.
#[inline(always)]
pub fn checked<T>(mut pointer: *mut T) -> *mut T {
    // SAFETY: this does nothing.
    unsafe { asm!("{0} = {0}", inout(reg) pointer, options(nostack, readonly)) };
    pointer
}

/// Makes the compiler read a value's fields again. It would otherwise keep a second copy of each on the stack.
#[inline(always)]
pub fn opaque<T>(value: &T) -> &T {
    // SAFETY: it is the same pointer.
    unsafe { &*checked(core::ptr::from_ref(value).cast_mut()) }
}
