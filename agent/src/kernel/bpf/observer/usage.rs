//! How full the maps are whose entries grow with the cluster or its traffic.

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::MapData;
use overlay_abi::map::{
    BACKENDS, BACKENDS_SIZE, ENDPOINTS, FDB, FLOWS, FLOWS_RESERVE, NEIGHBOURS, NETWORKS, SERVICES,
    SERVICES_SIZE, VIPS, VTEPS,
};
use overlay_abi::services::FlowShare;

use super::Observer;
use crate::kernel::bpf::{batch, mmap, tables};

/// The use of one map.
pub struct MapUsage {
    /// The map's name.
    pub name: &'static str,
    /// The number of entries.
    pub entries: u64,
    /// The number of entries that it has room for.
    pub capacity: u32,
}

/// Opens the hash maps whose entries are counted.
pub(super) fn hash_maps(ebpf: &Ebpf) -> Result<Vec<(&'static str, MapData)>> {
    let open = |name| Ok((name, tables::duplicate(ebpf, name)?));
    [NETWORKS, FDB, NEIGHBOURS, VTEPS, ENDPOINTS, VIPS].into_iter().map(open).collect()
}

impl Observer {
    /// Counts the entries of the maps. Expired flows stay in their table, so the caller counts the live ones.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn usage(&self, live_flows: u64) -> Result<Vec<MapUsage>> {
        let flows = self.flows.info()?.max_entries().saturating_sub(FLOWS_RESERVE);
        let mut usage = vec![
            MapUsage { name: FLOWS, entries: live_flows, capacity: flows },
            MapUsage { name: SERVICES, entries: self.service_ids()?.len() as u64, capacity: SERVICES_SIZE },
            MapUsage {
                name: BACKENDS,
                entries: self.backend_entries()?.len() as u64,
                capacity: BACKENDS_SIZE,
            },
        ];
        for (name, map) in &self.hash_maps {
            let mut entries = 0;
            batch::for_each_raw_entry(map, |_, _| {
                entries += 1;
                Ok(())
            })
            .with_context(|| format!("reading the BPF map {name}"))?;
            usage.push(MapUsage { name, entries, capacity: map.info()?.max_entries() });
        }
        Ok(usage)
    }

    /// The sum of [`Observer::evicted_flows`], but with the flows of endpoints that are gone.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn evicted_total(&self) -> Result<u64> {
        Ok(mmap::read::<FlowShare>(&self.flow_shares)?.values().map(|share| share.evicted).sum())
    }
}
