//! Reads and writes BPF arrays through memory mappings. With a system call for each of 65,536 elements, every read
//! would take the agent a while.
//!
//! Only arrays with the flag `BPF_F_MMAPABLE` can be mapped. Each mapping of a large one exists only for the duration of a copy.

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::io;
use std::marker::PhantomData;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use anyhow::{Context as _, Result, ensure};
use aya::Pod;
use aya::maps::MapData;
use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

/// Mappings begin at a multiple of this many bytes. It is a multiple of every page size that Linux uses.
const ALIGNMENT: usize = 1 << 16;

/// The arrays are mostly empty, so this many elements are compared with zeros at once.
const BLOCK: usize = 128;

/// Reads the elements of an array by index, but may leave out those that are all zeros. Each has its value at the moment
/// when it is read.
pub(super) fn read<V: Pod>(array: &MapData) -> Result<BTreeMap<u32, V>> {
    Ok(Elements::open(array)?.read_where(|_| true))
}

/// The elements of an array, which stay mapped. To map an array costs more than to read it.
pub(super) struct Elements<V>(Mapping, PhantomData<V>);

// SAFETY: the mapping belongs to no thread, and is only read.
unsafe impl<V> Send for Elements<V> {}
// SAFETY: the same.
unsafe impl<V> Sync for Elements<V> {}

impl<V: Pod> Elements<V> {
    pub(super) fn open(array: &MapData) -> Result<Self> {
        const { assert!(size_of::<V>().is_multiple_of(8), "the kernel keeps elements at multiples of 8 bytes") };
        let info = array.info()?;
        ensure!(info.value_size() as usize == size_of::<V>(), "the array's elements have another size");
        let size = info.max_entries() as usize * size_of::<V>();
        Ok(Self(Mapping::open(array, 0, size, ProtFlags::PROT_READ)?, PhantomData))
    }

    /// As [`read`], for the elements that are wanted.
    pub(super) fn read_where(&self, is_wanted: impl Fn(&V) -> bool) -> BTreeMap<u32, V> {
        let first = self.0.start.cast::<V>();
        let length = self.0.length.get() / size_of::<V>();
        let zeros = vec![0_u8; BLOCK * size_of::<V>()];
        let mut elements = Vec::new();
        for block in (0..length).step_by(BLOCK).map(|start| start..length.min(start + BLOCK)) {
            let size = block.len() * size_of::<V>();
            // SAFETY: `length` elements of this size stay mapped until this value is dropped. The start of a page is aligned
            // for any `Pod`, and any bytes are a valid `Pod`. `zeros` has at least `size` bytes.
            unsafe {
                if libc::memcmp(first.add(block.start).as_ptr().cast(), zeros.as_ptr().cast(), size) != 0 {
                    let all = block.map(|index| (index as u32, first.add(index).read_volatile()));
                    elements.extend(all.filter(|(_, element)| is_wanted(element)));
                }
            }
        }
        // This takes a fraction of the time for single insertions.
        elements.into_iter().collect()
    }
}

/// Calls `visit` with the words of each element in a range, which programs may change at any time. Only a part of the array is mapped at once,
/// because all of a mapping counts as the agent's memory.
pub(super) fn for_each_element(
    array: &MapData,
    range: Range<u32>,
    mut visit: impl FnMut(&[AtomicU64]) -> Result<()>,
) -> Result<()> {
    let info = array.info()?;
    let length = info.max_entries().min(range.end) as usize;
    let words = (info.value_size() as usize).div_ceil(8);
    for first in (0..length).step_by(ALIGNMENT / 8) {
        let offset = first * words * 8;
        let count = (length - first).min(ALIGNMENT / 8) * words;
        let mapping = Mapping::open(array, offset, count * 8, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE)?;
        // SAFETY: so many words stay mapped until `mapping` is dropped, and the start of a page is aligned for them.
        let part = unsafe { std::slice::from_raw_parts(mapping.start.cast().as_ptr(), count) };
        part.chunks(words).skip((range.start as usize).saturating_sub(first)).try_for_each(&mut visit)?;
    }
    Ok(())
}

/// Writes bytes at `offset`. A program that sees the agent's later writes to other maps also sees these bytes.
pub(super) fn write(array: &MapData, offset: usize, bytes: &[u8]) -> Result<()> {
    let info = array.info()?;
    let size = info.max_entries() as usize * info.value_size() as usize;
    let end = offset + bytes.len();
    if end > size {
        // As the kernel answers for an element beyond the end.
        return Err(io::Error::from(Errno::E2BIG))
            .with_context(|| format!("the array ends before byte {end}"));
    }
    let start = offset - offset % ALIGNMENT;
    let mapping = Mapping::open(array, start, end - start, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE)?;
    // SAFETY: the bytes from `start` to `end` stay mapped until `mapping` is dropped, and belong to nothing else in
    // this process.
    unsafe {
        let to = mapping.start.cast::<u8>().add(offset - start);
        to.copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len());
    }
    fence(Ordering::SeqCst);
    Ok(())
}

/// Returns whether the array has these bytes at `offset`. Only the agent may write them.
pub(super) fn holds(array: &MapData, offset: usize, bytes: &[u8]) -> Result<bool> {
    let start = offset - offset % ALIGNMENT;
    let mapping = Mapping::open(array, start, offset + bytes.len() - start, ProtFlags::PROT_READ)?;
    // SAFETY: the kernel maps nothing beyond the array's last page, and the bytes stay mapped until `mapping` is dropped.
    let held = unsafe {
        std::slice::from_raw_parts(mapping.start.cast::<u8>().add(offset - start).as_ptr(), bytes.len())
    };
    Ok(held == bytes)
}

/// The first words of an array, which stay mapped.
pub(super) struct Words<const N: usize>(Mapping);

// SAFETY: the mapping belongs to no thread, and is reached only by atomic operations.
unsafe impl<const N: usize> Send for Words<N> {}
// SAFETY: the same.
unsafe impl<const N: usize> Sync for Words<N> {}

impl<const N: usize> Words<N> {
    pub(super) fn open(array: &MapData) -> Result<Self> {
        Mapping::open(array, 0, size_of::<[u64; N]>(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE).map(Self)
    }

    pub(super) const fn get(&self) -> &[AtomicU64; N] {
        // SAFETY: so many words stay mapped until this value is dropped, and the start of a page is aligned for them.
        unsafe { self.0.start.cast().as_ref() }
    }
}

/// A mapped part of an array.
struct Mapping {
    start: NonNull<c_void>,
    length: NonZeroUsize,
}

impl Mapping {
    /// Maps `length` bytes at `offset`, which must be a multiple of [`ALIGNMENT`].
    fn open(array: &MapData, offset: usize, length: usize, protection: ProtFlags) -> Result<Self> {
        let length = NonZeroUsize::new(length).context("the mapping would be empty")?;
        let offset = offset.try_into()?;
        // SAFETY: the kernel chooses an address range where nothing is mapped.
        let start = unsafe { mmap(None, length, protection, MapFlags::MAP_SHARED, array.fd(), offset) };
        Ok(Self { start: start.context("mapping the array")?, length })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `open` mapped the range, and no pointer into it is left.
        if let Err(error) = unsafe { munmap(self.start, self.length.get()) } {
            tracing::warn!(%error, "cannot unmap an array");
        }
    }
}
