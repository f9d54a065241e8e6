//! The map of floating addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use overlay_abi::floating::Floating;
use overlay_abi::floating::map::FLOATING;
use overlay_abi::{Address, VtepKey};
use overlay_core::datapath::reconcile::floating::FloatingEntry;

use super::entries;
use crate::bpf::DataPath;
use crate::bpf::encode::Encode;

impl DataPath {
    /// Reads the floating addresses. The programs change them too.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn observe_floating(&self) -> Result<BTreeMap<IpAddr, FloatingEntry>> {
        entries(&self.ebpf, FLOATING, |key: &VtepKey| IpAddr::decode(&key.address), FloatingEntry::decode)
    }

    /// Writes the entry of a floating address, or removes it.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_floating(&mut self, address: IpAddr, entry: Option<FloatingEntry>) -> Result<()> {
        let key = VtepKey { address: address.encode() };
        match entry {
            Some(entry) => self.insert(FLOATING, key, entry.encode()),
            None => self.remove::<_, Floating>(FLOATING, key),
        }
    }
}

impl Encode for FloatingEntry {
    type Raw = Floating;

    fn encode(&self) -> Floating {
        let (device, mac) = self.answers_on.unwrap_or_default();
        Floating {
            holder: self.holder.map_or(Address::NONE, |it| it.encode()),
            device,
            mac,
            rival: self.rival.unwrap_or_default(),
        }
    }

    fn decode(raw: &Floating) -> Result<Self> {
        Ok(Self {
            holder: (!raw.holder.is_none()).then(|| IpAddr::decode(&raw.holder)).transpose()?,
            answers_on: (raw.device != 0).then_some((raw.device, raw.mac)),
            rival: Some(raw.rival).filter(|mac| *mac != [0; 6]),
        })
    }
}
