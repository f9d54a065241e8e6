//! Memory that programs on other CPUs, or the agent, write at any time.
//!
//! A reference promises the compiler that nobody else writes. So programs reach such memory only as [`Shared`], which reads and writes
//! each number exactly once, as the kernel's `READ_ONCE` and `WRITE_ONCE` do. A larger value may be a mixture of two writes.

use core::cell::UnsafeCell;

use aya_ebpf::maps::{Array, HashMap};
use overlay_abi::attempts::Ends;
use overlay_abi::cache::{CacheKey, Decision};
use overlay_abi::direct_routing::Pair;
use overlay_abi::flow_table::{Expected, Stamp};
use overlay_abi::services::{Flow, FlowKey};
use overlay_abi::{Address, Mac};

use crate::atomic;

/// A value in a map. [`field`] selects a part of it.
#[repr(transparent)]
pub struct Shared<T>(UnsafeCell<T>);

/// A value that consists of words.
///
/// # Safety
/// The type has no implicit padding, and any bytes are a valid value.
pub unsafe trait Plain: Copy {
    /// The unit in which it is read and written.
    type Word: Copy + Into<u64>;
}

macro_rules! plain {
    ($($word:ty: $($type:ty),*;)*) => {$($(
        // SAFETY: it is a number, or consists of numbers that fill it. `overlay_abi` asserts that for its structs.
        unsafe impl Plain for $type { type Word = $word; }
    )*)*};
}

plain! {
    u8: u8, Mac;
    u16: u16, [u16; 6];
    u32: u32, Address, [Address; 2], Ends, FlowKey, Pair;
    u64: u64, CacheKey, Decision, Expected, Flow, Stamp;
}

/// Selects a field of a [`Shared`] struct, as in `field!(slot.key.scope)`.
macro_rules! field {
    ($whole:ident $(.$name:tt)+) => {{
        let whole = $crate::shared::Shared::as_ptr($whole);
        // SAFETY: the field lies in the same map as the whole, and this makes no reference to either.
        unsafe { $crate::shared::Shared::from_ptr(&raw mut (*whole)$(.$name)+) }
    }};
}

pub(crate) use field;

/// An element of an array.
#[inline(always)]
pub fn element<T>(map: &Array<T>, index: u32) -> Option<&'static Shared<T>> {
    // SAFETY: the pointer is from a map.
    map.get_ptr_mut(index).map(|element| unsafe { Shared::from_ptr(element) })
}

/// An entry of a hash map.
#[inline(always)]
pub fn entry<K, T>(map: &HashMap<K, T>, key: &K) -> Option<&'static Shared<T>> {
    // SAFETY: the pointer is from a map.
    map.get_ptr_mut(key).map(|entry| unsafe { Shared::from_ptr(entry) })
}

impl<T> Shared<T> {
    /// # Safety
    /// `value` is aligned, and lies in a value of a map. The kernel keeps that memory until the program ends.
    #[inline(always)]
    pub const unsafe fn from_ptr<'a>(value: *mut T) -> &'a Self {
        // SAFETY: both types have the same layout, and the cell allows the writes of others.
        unsafe { &*value.cast() }
    }

    #[inline(always)]
    pub const fn as_ptr(&self) -> *mut T {
        self.0.get()
    }
}

impl<T: Plain> Shared<T> {
    const WORDS: usize = {
        assert!(align_of::<T>() >= size_of::<T::Word>());
        size_of::<T>() / size_of::<T::Word>()
    };

    #[inline(always)]
    pub fn get(&self) -> T {
        // SAFETY: any bytes are a valid value.
        let mut value = unsafe { core::mem::zeroed() };
        self.copy_to(&mut value);
        value
    }

    #[inline(always)]
    pub fn set(&self, value: T) {
        self.copy_from(&value);
    }

    /// Reads the value without a copy on the stack.
    #[inline(always)]
    pub fn copy_to(&self, to: &mut T) {
        let (from, to) = (self.as_ptr().cast::<T::Word>(), core::ptr::from_mut(to).cast::<T::Word>());
        for n in 0..Self::WORDS {
            // SAFETY: both values have so many aligned words, and any words are valid.
            unsafe { to.add(n).write(from.add(n).read_volatile()) };
        }
    }

    /// Writes the value without a copy on the stack.
    #[inline(always)]
    pub fn copy_from(&self, from: &T) {
        let (from, to) = (core::ptr::from_ref(from).cast::<T::Word>(), self.as_ptr().cast::<T::Word>());
        for n in 0..Self::WORDS {
            // SAFETY: as in `copy_to`.
            unsafe { to.add(n).write_volatile(from.add(n).read()) };
        }
    }

    #[inline(always)]
    pub fn equals(&self, other: &T) -> bool {
        let (own, other) = (self.as_ptr().cast::<T::Word>(), core::ptr::from_ref(other).cast::<T::Word>());
        // SAFETY: as in `copy_to`.
        (0..Self::WORDS).all(|n| unsafe { own.add(n).read_volatile().into() == other.add(n).read().into() })
    }
}

impl<T, const N: usize> Shared<[T; N]> {
    /// The element with this index, modulo their number.
    #[inline(always)]
    pub const fn at(&self, index: usize) -> &Shared<T> {
        // SAFETY: the element lies in the array.
        unsafe { Shared::from_ptr(self.as_ptr().cast::<T>().add(index % N)) }
    }

    #[inline(always)]
    pub fn iter(&self) -> impl Iterator<Item = &Shared<T>> {
        (0..N).map(|index| self.at(index))
    }
}

impl Shared<u64> {
    /// Adds to the number atomically, and returns its old value.
    #[inline(always)]
    pub fn add(&self, change: i64) -> u64 {
        atomic::add(&self.0, change)
    }

    /// Writes `new` if the number is `expected`. Returns what it was.
    #[inline(always)]
    pub fn compare_exchange(&self, expected: u64, new: u64) -> u64 {
        atomic::compare_exchange(&self.0, expected, new)
    }

    /// Writes the number, which other CPUs see only after all earlier writes.
    #[inline(always)]
    pub fn release(&self, value: u64) {
        atomic::fence();
        self.set(value);
    }
}
