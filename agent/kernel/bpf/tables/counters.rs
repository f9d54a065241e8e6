//! Reads the programs' counters for services. The counters of a slot are reset when another service or backend gets the
//! slot.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::{Map, PerCpuArray, PerCpuHashMap, PerCpuValues};
use overlay_abi::DropReason;
use overlay_abi::map::{BACKENDS_SIZE, COUNTERS, SERVICE_DROPS};
use overlay_abi::services::{Counter, ServiceDropKey};
use overlay_core::services::lb::{BackendSlot, ServiceSlot, Slot as _};

use super::super::batch::{self, possible_cpus};
use super::super::encode::decode_slot;
use super::super::pod;

/// The most memory that the counters of backends take, in bytes. Each possible CPU has its own, and some virtual
/// machines have hundreds of them.
const COUNTERS_MEMORY: usize = 64 << 20;

/// Returns how many backends get counters on this host.
pub(in crate::bpf) fn counters_for_cpus() -> Result<u32> {
    let backends = COUNTERS_MEMORY / (possible_cpus()? * size_of::<Counter>());
    Ok(u32::try_from(backends)?.min(BACKENDS_SIZE))
}

pub(in crate::bpf) fn counters(
    map: &Map,
    slots: impl IntoIterator<Item = BackendSlot>,
) -> Result<BTreeMap<BackendSlot, Counter>> {
    let mut indexes: Vec<_> = slots.into_iter().map(|slot| slot.get()).collect();
    indexes.sort_unstable();
    let mut counters = Vec::with_capacity(indexes.len());
    batch::for_each_element(super::data(map)?, &indexes, |index, of_cpus| {
        counters.push((decode_slot(index)?, sum(of_cpus)));
        Ok(())
    })
    .context("reading the BPF map COUNTERS")?;
    Ok(counters.into_iter().collect())
}

fn sum(of_cpus: &[u8]) -> Counter {
    of_cpus.chunks(size_of::<Counter>()).map(pod::read::<Counter>).fold(Counter::default(), |sum, cpu| {
        Counter {
            flows: sum.flows + cpu.flows,
            packets: sum.packets + cpu.packets,
            bytes: sum.bytes + cpu.bytes,
        }
    })
}

pub(in crate::bpf) fn service_drops(map: &Map) -> Result<BTreeMap<(ServiceSlot, DropReason), u64>> {
    let map: PerCpuHashMap<_, ServiceDropKey, u64> = PerCpuHashMap::try_from(map)?;
    map.iter()
        .map(|entry| {
            let (key, counts) = entry?;
            let reason = DropReason::ALL.iter().find(|reason| **reason as u32 == key.reason);
            let reason = reason.context("the map holds an unknown drop reason")?;
            Ok(((decode_slot(key.service)?, *reason), counts.iter().sum()))
        })
        .collect::<Result<_>>()
        .context("reading the BPF map SERVICE_DROPS")
}

/// Resets the counters of a backend's slot.
pub(super) fn reset_backend_counters(ebpf: &mut Ebpf, slot: u32) -> Result<()> {
    let map = ebpf.map_mut(COUNTERS).context("the BPF object has no map COUNTERS")?;
    let mut array: PerCpuArray<_, Counter> = PerCpuArray::try_from(map)?;
    if slot >= array.len() {
        return Ok(());
    }
    let zero = PerCpuValues::try_from(vec![Counter::default(); possible_cpus()?])?;
    array.set(slot, zero, 0).context("writing to the BPF map COUNTERS")
}

/// Resets the drop counters of a service's slot.
pub(super) fn reset_service_drops(ebpf: &mut Ebpf, slot: u32) -> Result<()> {
    let map = ebpf.map_mut(SERVICE_DROPS).context("the BPF object has no map SERVICE_DROPS")?;
    let mut map: PerCpuHashMap<_, ServiceDropKey, u64> = PerCpuHashMap::try_from(map)?;
    for reason in DropReason::ALL {
        let removed = map.remove(&ServiceDropKey { service: slot, reason: *reason as u32 });
        super::unless_missing(removed).context("removing from the BPF map SERVICE_DROPS")?;
    }
    Ok(())
}
