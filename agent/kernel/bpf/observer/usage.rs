//! How full the maps are whose entries grow with the cluster or its traffic.

use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::MapData;
use overlay_abi::cache::map::SCRATCH;
use overlay_abi::flow_table::FlowShare;
use overlay_abi::map::{self, BACKENDS, BACKENDS_SIZE, FLOWS, SERVICES, SERVICES_SIZE};
use overlay_abi::notes::Count;

use super::Observer;
use crate::bpf::{batch, flow_table_sizes, mmap, pod, tables};

/// The use of one map.
pub struct MapUsage {
    /// The map's name.
    pub name: &'static str,
    /// The number of entries.
    pub entries: u64,
    /// The number of entries that it has room for at its full size.
    pub capacity: u32,
}

/// What the programs have done for lack of slots or ports, beside evicting flows in use. [`Count`] describes the numbers.
#[derive(Debug, Default, Clone, Copy)]
pub struct Shortages {
    /// New flows that had to wait for a slot.
    pub waited: u64,
    /// New flows that were lost while they waited.
    pub displaced: u64,
    /// Flows that were cheap to lose.
    pub reclaimed: u64,
    /// Connections that lost their SNAT port.
    pub ports: u64,
}

/// The packets for which the programs have asked their cache.
#[derive(Debug, Default, Clone, Copy)]
pub struct CacheLookups {
    /// Those that it has served.
    pub hits: u64,
    /// Those that have taken the slow path.
    pub misses: u64,
}

/// The hash maps whose entries are counted, with their full sizes.
fn counted() -> impl Iterator<Item = (&'static str, u32)> {
    map::pinned().filter_map(|map| Some((map.name, map.capacity?)))
}

pub(super) fn hash_maps(ebpf: &Ebpf) -> Result<Vec<MapData>> {
    counted().map(|(name, _)| tables::duplicate(ebpf, name)).collect()
}

impl Observer {
    /// Counts the entries of the maps. Expired flows stay in their table, so the caller counts the live ones.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn usage(&self, live_flows: u64, max_flows: Option<u32>) -> Result<Vec<MapUsage>> {
        let flows = *flow_table_sizes(max_flows)?.end();
        let mut usage = vec![
            // Flows may also take the spare slots.
            MapUsage { name: FLOWS, entries: live_flows.min(flows.into()), capacity: flows },
            MapUsage { name: SERVICES, entries: self.service_ids()?.len() as u64, capacity: SERVICES_SIZE },
            MapUsage {
                name: BACKENDS,
                entries: self.backend_entries()?.len() as u64,
                capacity: BACKENDS_SIZE,
            },
        ];
        for ((name, capacity), map) in counted().zip(&self.maps().hash_maps) {
            let mut entries = 0;
            batch::for_each_raw_entry(map, |_, _| {
                entries += 1;
                Ok(())
            })
            .with_context(|| format!("reading the BPF map {name}"))?;
            usage.push(MapUsage { name, entries, capacity });
        }
        Ok(usage)
    }

    /// Returns the shortages since the programs were loaded.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn shortages(&self) -> Result<Shortages> {
        let notes = &self.maps().notes;
        Ok(Shortages {
            waited: self.refused_flows()?,
            displaced: notes.read(Count::FlowsDisplaced)?,
            reclaimed: notes.read(Count::FlowsReclaimed)?,
            ports: notes.read(Count::PortsReclaimed)?,
        })
    }

    /// Returns the lookups on all CPUs since the programs were loaded.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn cache_lookups(&self) -> Result<CacheLookups> {
        let (cpus, mut sum) = (batch::possible_cpus()?, CacheLookups::default());
        let read = batch::for_each_raw_entry(&self.maps().scratch, |_, of_all| {
            for [hits, misses] in of_all.chunks(of_all.len() / cpus).map(pod::read::<[u64; 2]>) {
                sum = CacheLookups { hits: sum.hits + hits, misses: sum.misses + misses };
            }
            Ok(())
        });
        read.map(|()| sum).with_context(|| format!("reading the BPF map {SCRATCH}"))
    }

    /// Returns the numbers of flows that were removed before their connection had ended, by reason.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn removed_flows(&self) -> Result<Vec<(&'static str, u64)>> {
        let Shortages { displaced, reclaimed, ports, .. } = self.shortages()?;
        Ok(vec![
            ("cheap", reclaimed),
            ("paused_udp", self.maps().notes.read(Count::FlowsPaused)?),
            ("in_use", self.evicted_total()?),
            ("displaced", displaced),
            ("snat_port", ports),
            ("no_socket", self.swept.load(Ordering::Relaxed)),
            ("flushed", self.flushed.load(Ordering::Relaxed)),
        ])
    }

    /// The sum of [`Observer::evicted_flows`], but with the flows of endpoints that are gone.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn evicted_total(&self) -> Result<u64> {
        Ok(mmap::read::<FlowShare>(&self.maps().flow_shares)?.values().map(|share| share.evicted).sum())
    }
}
