//! What the programs know of the host's devices: the network namespaces behind the endpoints' devices, and which devices are bridges.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::Key;
use overlay_abi::map::{BRIDGES, NAMESPACES};

use super::policies::trie;
use crate::bpf::DataPath;

impl DataPath {
    /// Sets the ids of these namespaces and of no others, by the indexes of the endpoints' host devices. The map is read
    /// unless its content is `known`.
    ///
    /// # Errors
    /// The map cannot be read or written.
    pub fn set_namespaces(
        &mut self,
        ids: &BTreeMap<u32, u32>,
        known: Option<BTreeMap<u32, u32>>,
    ) -> Result<()> {
        self.set_by_device(NAMESPACES, ids, known)
    }

    /// Sets the indexes of the bridges.
    ///
    /// # Errors
    /// The map cannot be read or written.
    pub fn set_bridges(&mut self, bridges: &BTreeSet<u32>) -> Result<()> {
        self.set_by_device(BRIDGES, &bridges.iter().map(|index| (*index, 0)).collect(), None)
    }

    fn set_by_device(
        &mut self,
        map: &'static str,
        wanted: &BTreeMap<u32, u32>,
        known: Option<BTreeMap<u32, u32>>,
    ) -> Result<()> {
        let mut ebpf = self.ebpf.change();
        let mut trie = trie::<u32, u32>(&mut ebpf, map)?;
        let key = |device| Key::new(u32::BITS, device);
        let read = || trie.iter().map(|entry| entry.map(|(key, value)| (key.data(), value))).collect();
        let present = known.map_or_else(read, Ok).with_context(|| format!("reading the BPF map {map}"))?;
        for device in present.keys().filter(|device| !wanted.contains_key(device)) {
            trie.remove(&key(*device)).with_context(|| format!("removing from the BPF map {map}"))?;
        }
        for (device, value) in wanted.iter().filter(|(device, value)| present.get(device) != Some(value)) {
            trie.insert(&key(*device), value, 0).with_context(|| format!("writing to the BPF map {map}"))?;
        }
        Ok(())
    }
}
