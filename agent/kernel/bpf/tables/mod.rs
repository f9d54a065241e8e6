//! Reads and writes the maps.
//!
//! For each table of the core, [`DataPath`] implements [`Store`], beside the conversion of the table's entries. A table that is one
//! hash map needs only [`InHashMap`].

mod backends;
mod bans;
mod counters;
mod detours;
mod devices;
mod endpoints;
mod floating;
mod groups;
mod holds;
mod node;
mod policies;
mod ports;
mod services;
#[cfg(test)]
mod tests;
mod translations;

pub(super) use backends::is_backend;
pub(super) use bans::{ban_drops, forget_verdicts};
pub(super) use counters::{counters, counters_for_cpus, service_drops};
pub(super) use node::{lookups, node_entry};
pub(super) use policies::guards_are_on;
pub(super) use services::{holds_table, is_present};

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::fd::AsFd as _;

use anyhow::{Context as _, Error, Result};
use aya::maps::{Array, HashMap, Map, MapData, MapError};
use aya::{Ebpf, Pod};
use overlay_core::datapath::reconcile::tables::{Entries, Store, Table};

use super::encode::Encode;
use super::{DataPath, batch, mmap};

/// A table whose encoded keys and values are those of one hash map.
trait InHashMap: Table<Key: Encode<Raw: Pod + Default>, Value: Encode<Raw: Pod + Default>> {
    /// The name of the map.
    const MAP: &str;
}

impl<T: InHashMap> Store<T> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<T>> {
        entries(&self.ebpf, T::MAP, T::Key::decode, T::Value::decode)
    }

    fn put(&mut self, key: T::Key, value: T::Value) -> Result<()> {
        self.insert(T::MAP, key.encode(), value.encode())
    }

    fn delete(&mut self, key: T::Key) -> Result<()> {
        self.remove::<_, <T::Value as Encode>::Raw>(T::MAP, key.encode())
    }
}

impl DataPath {
    /// Writes an entry of a hash map.
    fn insert<K: Pod, V: Pod>(&mut self, name: &str, key: K, value: V) -> Result<()> {
        self.write_or_grow(name, |ebpf| {
            hash_map(ebpf, name)?
                .insert(key, value, 0)
                .with_context(|| format!("writing to the BPF map {name}"))
        })
    }

    /// Removes one, if it exists.
    fn remove<K: Pod, V: Pod>(&mut self, name: &str, key: K) -> Result<()> {
        let removed = unless_missing(hash_map::<K, V>(&mut self.ebpf.change(), name)?.remove(&key));
        removed.with_context(|| format!("removing from the BPF map {name}"))
    }
}

/// Returns a map of the BPF object.
pub(super) fn map<'a>(ebpf: &'a Ebpf, name: &str) -> Result<&'a Map> {
    ebpf.map(name).with_context(|| format!("the BPF object has no map {name}"))
}

/// Returns the kernel's id of a map.
pub(super) fn id(map: &Map) -> Result<u32> {
    Ok(data(map)?.info()?.id())
}

pub(super) fn data(map: &Map) -> Result<&MapData> {
    match map {
        Map::Array(data)
        | Map::HashMap(data)
        | Map::LruHashMap(data)
        | Map::LpmTrie(data)
        | Map::ProgramArray(data)
        | Map::RingBuf(data)
        | Map::PerCpuArray(data)
        | Map::PerCpuHashMap(data) => Ok(data),
        other => anyhow::bail!("the data path has no maps of this kind: {other:?}"),
    }
}

/// Opens a map of the BPF object a second time, so that another owner can read and write it.
pub(super) fn duplicate(ebpf: &Ebpf, name: &str) -> Result<MapData> {
    let fd = data(map(ebpf, name)?)?.fd().as_fd().try_clone_to_owned()?;
    MapData::from_fd(fd).with_context(|| format!("opening the BPF map {name} a second time"))
}

/// The result of a removal. It is no error if the entry does not exist.
fn unless_missing(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(super) fn hash_map<'a, K: Pod, V: Pod>(
    ebpf: &'a mut Ebpf,
    name: &str,
) -> Result<HashMap<&'a mut MapData, K, V>> {
    let map = ebpf.map_mut(name).with_context(|| format!("the BPF object has no map {name}"))?;
    Ok(HashMap::try_from(map)?)
}

/// Reads and decodes all entries of a hash map.
fn entries<KI: Pod + Default, VI: Pod + Default, K: Ord, V>(
    ebpf: &Ebpf,
    name: &str,
    key: impl Fn(&KI) -> Result<K>,
    value: impl Fn(&VI) -> Result<V>,
) -> Result<BTreeMap<K, V>> {
    let mut entries = BTreeMap::new();
    let read = batch::for_each_entry(data(map(ebpf, name)?)?, |raw_key, raw_value| {
        entries.insert(key(raw_key)?, value(raw_value)?);
        Ok(())
    });
    read.with_context(|| format!("reading the BPF map {name}"))?;
    Ok(entries)
}

pub(super) fn get<V: Pod>(ebpf: &Ebpf, name: &str, index: u32) -> Result<V> {
    let array: Array<_, V> = Array::try_from(map(ebpf, name)?)?;
    array.get(&index, 0).with_context(|| format!("reading the BPF map {name}"))
}

fn set<V: Pod>(ebpf: &mut Ebpf, name: &str, index: u32, value: V) -> Result<()> {
    let map = ebpf.map_mut(name).with_context(|| format!("the BPF object has no map {name}"))?;
    Array::try_from(map)?.set(index, value, 0).with_context(|| format!("writing to the BPF map {name}"))
}

/// Reads and decodes the elements of an array for which `is_used` returns true. `key` converts their index.
pub(super) fn elements<I: Pod, K: Ord, V>(
    array: &MapData,
    name: &str,
    is_used: impl Fn(&I) -> bool,
    key: impl Fn(u32) -> Result<K>,
    value: impl Fn(&I) -> Result<V>,
) -> Result<BTreeMap<K, V>> {
    let read = || -> Result<_> {
        let used = mmap::read(array)?.into_iter().filter(|(_, raw)| is_used(raw));
        used.map(|(index, raw)| Ok((key(index)?, value(&raw)?))).collect()
    };
    read().with_context(|| format!("reading the BPF map {name}"))
}
