//! The network namespaces of the endpoints, in which the programs look for sockets.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::Key;
use overlay_abi::map::NAMESPACES;

use crate::bpf::DataPath;

impl DataPath {
    /// Sets the ids of these namespaces and of no others, by the indexes of the endpoints' host devices.
    ///
    /// # Errors
    /// The map cannot be read or written.
    pub fn set_namespaces(&mut self, ids: &BTreeMap<u32, u32>) -> Result<()> {
        let (mut trie, key) = (self.trie::<u32, u32>(NAMESPACES)?, |device| Key::new(u32::BITS, device));
        let present: Result<BTreeMap<u32, u32>, _> =
            trie.iter().map(|entry| entry.map(|(key, id)| (key.data(), id))).collect();
        let present = present.context("reading the BPF map NAMESPACES")?;
        for device in present.keys().filter(|device| !ids.contains_key(device)) {
            trie.remove(&key(*device)).context("removing from the BPF map NAMESPACES")?;
        }
        for (device, id) in ids.iter().filter(|(device, id)| present.get(device) != Some(id)) {
            trie.insert(&key(*device), id, 0).context("writing to the BPF map NAMESPACES")?;
        }
        Ok(())
    }
}
