//! The maps of floating addresses and of their exits.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use overlay_abi::floating::map::{EXITS, FLOATING};
use overlay_abi::floating::{Exit, Floating};
use overlay_abi::{Address, VtepKey};
use overlay_core::addresses::ExitId;
use overlay_core::datapath::reconcile::floating::{ExitEntry, FloatingEntry};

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

    /// Makes these the exits, and no others.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_exits(&mut self, desired: &BTreeMap<ExitId, ExitEntry>) -> Result<()> {
        let mut observed = entries(&self.ebpf, EXITS, |id: &u32| Ok(*id), |raw: &Exit| Ok(*raw))?;
        for (ExitId(id), ExitEntry { holder, families: [v4, v6] }) in desired {
            let wanted = Exit { holder: holder.encode(), has_v4: (*v4).into(), has_v6: (*v6).into() };
            if observed.remove(&id.get()) != Some(wanted) {
                self.insert(EXITS, id.get(), wanted)?;
            }
        }
        observed.into_keys().try_for_each(|id| self.remove::<_, Exit>(EXITS, id))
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
