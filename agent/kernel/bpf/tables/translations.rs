//! The peers with which the programs may exchange translated packets.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use overlay_abi::Translation;
use overlay_abi::map::{TRANSLATIONS, TRANSLATIONS_SIZE};

use super::entries;
use crate::bpf::DataPath;
use crate::bpf::encode::Encode as _;

impl DataPath {
    /// Sets the VTEPs of these peers and of no others, by their numbers. A peer that stays keeps what it has offered. Those for which
    /// the map has no room get VXLAN.
    ///
    /// # Errors
    /// The map cannot be read or written.
    pub fn set_translations(&mut self, peers: &BTreeMap<u32, IpAddr>) -> Result<()> {
        let wanted = peers.iter().take(TRANSLATIONS_SIZE as usize);
        let wanted: BTreeMap<_, _> = wanted.map(|(number, vtep)| (*number, vtep.encode())).collect();
        let present =
            entries(&self.ebpf, TRANSLATIONS, |number: &u32| Ok(*number), |it: &Translation| Ok(it.vtep))?;
        for number in present.keys().filter(|number| !wanted.contains_key(number)) {
            self.remove::<_, Translation>(TRANSLATIONS, *number)?;
        }
        for (number, vtep) in wanted.into_iter().filter(|(number, vtep)| present.get(number) != Some(vtep)) {
            self.insert(TRANSLATIONS, number, Translation { vtep, ..Translation::default() })?;
        }
        Ok(())
    }
}
