//! Makes a BPF map what it was when the kernel created it. aya can do that only for maps whose types it is told.

use std::io::{self, ErrorKind};
use std::num::NonZeroUsize;
use std::os::fd::{AsFd as _, AsRawFd as _};

use anyhow::{Context as _, Result, bail};
use aya::maps::{MapData, MapInfo, MapType};
use aya::util::nr_cpus;
use nix::errno::Errno;
use nix::libc;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

/// Commands of bpf(2).
const DELETE_ELEM: libc::c_long = 3;
const GET_NEXT_KEY: libc::c_long = 4;
const UPDATE_BATCH: libc::c_long = 26;

/// The attributes of the commands for one entry in `union bpf_attr` (linux/bpf.h).
#[repr(C)]
#[derive(Default)]
struct Entry {
    map_fd: [u32; 2],
    key: u64,
    next_key: u64,
}

/// The attributes of the commands for batches.
#[repr(C)]
#[derive(Default)]
struct Batch {
    cursors: [u64; 2],
    keys: u64,
    values: u64,
    count: u32,
    map_fd: u32,
}

pub(super) fn empty(map: &MapData) -> Result<()> {
    let (fd, info) = (map.fd().as_fd().as_raw_fd().cast_unsigned(), map.info()?);
    let emptied = match info.map_type()? {
        MapType::Array => clear_in_memory(map, &info).or_else(|_| fill_with_zeros(fd, &info, 1)),
        MapType::PerCpuArray => fill_with_zeros(fd, &info, nr_cpus().map_err(|(_, error)| error)?),
        MapType::Hash | MapType::PerCpuHash | MapType::LruHash | MapType::LpmTrie => delete_all(fd, &info),
        MapType::ProgramArray => match delete_all(fd, &info) {
            // It has one slot, which may be empty.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        },
        // An agent discards what it finds there when it starts.
        MapType::RingBuf => Ok(()),
        other => bail!("the harness cannot empty a map of the type {other:?}"),
    };
    emptied.with_context(|| format!("emptying the map {}", info.name_as_str().unwrap_or_default()))
}

/// This is a hundred times as fast as writing each element, but works only for arrays with the flag `BPF_F_MMAPABLE`.
fn clear_in_memory(map: &MapData, info: &MapInfo) -> nix::Result<()> {
    let bytes = info.max_entries() as usize * info.value_size().next_multiple_of(8) as usize;
    let length = NonZeroUsize::new(bytes).ok_or(Errno::EINVAL)?;
    let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: the kernel chooses an address range where nothing is mapped, and nothing else in this process learns of it.
    unsafe {
        let start = mmap(None, length, protection, MapFlags::MAP_SHARED, map.fd(), 0)?;
        start.cast::<u8>().write_bytes(0, bytes);
        munmap(start, bytes)
    }
}

fn fill_with_zeros(map_fd: u32, info: &MapInfo, cpus: usize) -> io::Result<()> {
    let count = info.max_entries();
    let keys: Vec<u32> = (0..count).collect();
    let values = vec![0_u8; keys.len() * cpus * info.value_size().next_multiple_of(8) as usize];
    let (keys, values) = (keys.as_ptr() as u64, values.as_ptr() as u64);
    // SAFETY: the buffers have `count` keys, and as many values for each CPU.
    unsafe { bpf(UPDATE_BATCH, Batch { keys, values, count, map_fd, ..Batch::default() }) }
}

fn delete_all(fd: u32, info: &MapInfo) -> io::Result<()> {
    let (map_fd, mut keys) = ([fd, 0], Vec::<Vec<u8>>::new());
    // After a key that is gone, the kernel would search from the start again. So all keys are listed first.
    loop {
        let mut next = vec![0; info.key_size() as usize];
        let key = keys.last().map_or(0, |key| key.as_ptr() as u64);
        // SAFETY: the first buffer is null or a key, and the second has room for one.
        match unsafe { bpf(GET_NEXT_KEY, Entry { map_fd, key, next_key: next.as_mut_ptr() as u64 }) } {
            Ok(()) => keys.push(next),
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
    }
    for key in keys {
        // SAFETY: the buffer is a key.
        unsafe { bpf(DELETE_ELEM, Entry { map_fd, key: key.as_ptr() as u64, next_key: 0 }) }?;
    }
    Ok(())
}

/// # Safety
/// The attributes must be those of the command, and point to buffers of the sizes that it needs.
unsafe fn bpf<T>(command: libc::c_long, mut attributes: T) -> io::Result<()> {
    // SAFETY: the attributes live until the call returns, and the caller answers for the buffers.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut attributes, size_of::<T>()) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
