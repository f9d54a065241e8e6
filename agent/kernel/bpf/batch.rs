//! Reads and writes maps in batches. Programs write large maps all the time. Reading them key by key would need two system
//! calls for each entry, and would start again whenever the current key was removed meanwhile.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};

use anyhow::{Context as _, Result};
use aya::Pod;
use aya::maps::{MapData, MapType};
use aya::util::nr_cpus;

use super::pod;
use super::syscall::bpf;

/// The number of entries that one call asks for. It is far more than any bucket of the kernel's hash table has, because
/// the kernel returns whole buckets only.
const BATCH_SIZE: u32 = 256;

/// The commands `BPF_MAP_LOOKUP_BATCH`, `BPF_MAP_LOOKUP_AND_DELETE_BATCH` and `BPF_MAP_UPDATE_BATCH` of bpf(2).
const LOOKUP_BATCH: libc::c_long = 24;
const TAKE_BATCH: libc::c_long = 25;
const UPDATE_BATCH: libc::c_long = 26;

/// The attributes of these commands in `union bpf_attr` (linux/bpf.h).
#[repr(C)]
#[derive(Default)]
struct Attributes {
    in_batch: u64,
    out_batch: u64,
    keys: u64,
    values: u64,
    count: u32,
    map_fd: u32,
    elem_flags: u64,
    flags: u64,
}

/// Calls `visit` for every entry of a hash map. Entries that change meanwhile may be missed; all others are visited
/// once.
pub(super) fn for_each_entry<K: Pod + Default, V: Pod + Default>(
    map: &MapData,
    mut visit: impl FnMut(&K, &V) -> Result<()>,
) -> Result<()> {
    let info = map.info()?;
    anyhow::ensure!(
        (info.key_size() as usize, info.value_size() as usize) == (size_of::<K>(), size_of::<V>()),
        "the map's entries have another size"
    );
    for_each_raw_entry(map, |key, value| visit(&pod::read(key), &pod::read(value)))
}

/// Calls `visit` with the bytes of each key and value of a hash map or an array. A per-CPU map has the values of all CPUs in one.
pub(super) fn for_each_raw_entry(map: &MapData, visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
    for_each_of_batches(LOOKUP_BATCH, map, visit)
}

/// Calls `visit` with the bytes of those elements of an array whose `indexes` ascend. It ignores indexes beyond the array.
pub(super) fn for_each_element(
    array: &MapData,
    indexes: &[u32],
    mut visit: impl FnMut(u32, &[u8]) -> Result<()>,
) -> Result<()> {
    let ((key_size, value_size), length) = (entry_size(array)?, array.info()?.max_entries());
    let indexes = &indexes[..indexes.partition_point(|index| *index < length)];
    for batch in indexes.chunk_by(|one, next| one / BATCH_SIZE == next / BATCH_SIZE) {
        let (first, count) = (batch[0], batch[batch.len() - 1] - batch[0] + 1);
        let [mut keys, mut values] = [key_size, value_size].map(|size| vec![0; size * count as usize]);
        read_batch(LOOKUP_BATCH, array, first.checked_sub(1), count, &mut keys, &mut values)
            .context("reading a batch")?;
        for index in batch {
            visit(*index, &values[(index - first) as usize * value_size..][..value_size])?;
        }
    }
    Ok(())
}

/// Empties a hash map, and returns each key with its value, or with those of all CPUs.
pub(super) fn take<K: Pod + Default, V: Pod + Default>(map: &MapData) -> Result<Vec<(K, Vec<V>)>> {
    let mut entries = Vec::new();
    for_each_of_batches(TAKE_BATCH, map, |key, values| {
        entries.push((pod::read(key), values.chunks(size_of::<V>()).map(pod::read).collect()));
        Ok(())
    })?;
    Ok(entries)
}

fn for_each_of_batches(
    command: libc::c_long,
    map: &MapData,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let (key_size, value_size) = entry_size(map)?;
    let [mut keys, mut values] = [key_size, value_size].map(|size| vec![0; size * BATCH_SIZE as usize]);
    let mut cursor = None;
    loop {
        let (count, next) = read_batch(command, map, cursor, BATCH_SIZE, &mut keys, &mut values)
            .context("reading a batch")?;
        let entries = keys.chunks(key_size).zip(values.chunks(value_size));
        entries.take(count).try_for_each(|(key, value)| visit(key, value))?;
        if next.is_none() {
            return Ok(());
        }
        cursor = next;
    }
}

/// The sizes of a key and a value in a batch.
fn entry_size(map: &MapData) -> Result<(usize, usize)> {
    let info = map.info()?;
    let (key, value) = (info.key_size() as usize, info.value_size() as usize);
    match info.map_type()? {
        MapType::Hash | MapType::LruHash | MapType::Array => Ok((key, value)),
        MapType::PerCpuHash | MapType::PerCpuArray => Ok((key, value.next_multiple_of(8) * possible_cpus()?)),
        _ => anyhow::bail!("the map is of another kind"),
    }
}

pub(super) fn possible_cpus() -> Result<usize> {
    nr_cpus().map_err(|(what, error)| anyhow::Error::new(error).context(what))
}

/// All entries of a map.
#[derive(Default)]
pub(super) struct Entries {
    count: u32,
    keys: Vec<u8>,
    values: Vec<u8>,
}

pub(super) fn read_all(map: &MapData) -> Result<Entries> {
    let mut entries = Entries::default();
    for_each_raw_entry(map, |key, value| {
        entries.count += 1;
        entries.keys.extend(key);
        entries.values.extend(value);
        Ok(())
    })?;
    Ok(entries)
}

impl Entries {
    pub(super) fn write_to(&self, map: &MapData) -> Result<()> {
        let ((key_size, value_size), count) = (entry_size(map)?, self.count as usize);
        anyhow::ensure!(
            (self.keys.len(), self.values.len()) == (count * key_size, count * value_size),
            "the map's entries have another size"
        );
        let mut attributes = Attributes {
            keys: self.keys.as_ptr() as u64,
            values: self.values.as_ptr() as u64,
            count: self.count,
            map_fd: map.fd().as_fd().as_raw_fd().cast_unsigned(),
            ..Attributes::default()
        };
        // SAFETY: the kernel reads `count` keys and values of the map's sizes, and the buffers have as many.
        unsafe { bpf(UPDATE_BATCH, &mut attributes) }.map(drop).context("writing a batch")
    }
}

/// Reads up to `count` entries after `cursor`. Returns their number, and the next cursor if there are more entries.
fn read_batch(
    command: libc::c_long,
    map: &MapData,
    cursor: Option<u32>,
    count: u32,
    keys: &mut [u8],
    values: &mut [u8],
) -> io::Result<(usize, Option<u32>)> {
    let mut next = 0u32;
    let mut attributes = Attributes {
        in_batch: cursor.as_ref().map_or(0, |cursor| std::ptr::from_ref(cursor) as u64),
        out_batch: std::ptr::from_mut(&mut next) as u64,
        keys: keys.as_mut_ptr() as u64,
        values: values.as_mut_ptr() as u64,
        count,
        map_fd: map.fd().as_fd().as_raw_fd().cast_unsigned(),
        ..Attributes::default()
    };
    // SAFETY: the kernel writes at most `count` keys and values of the map's sizes, for which both callers have made room.
    match unsafe { bpf(command, &mut attributes) } {
        Ok(_) => Ok((attributes.count as usize, Some(next))),
        // These are the last entries.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((attributes.count as usize, None)),
        Err(error) => Err(error),
    }
}
