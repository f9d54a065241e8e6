//! The size of the flow table, and the flows that did not fit.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData, MapInfo};
use nix::sys::sysinfo::sysinfo;
use overlay::flows::FlowUser;
use overlay::model::{MacAddr, Vni};
use overlay_abi::LocalEndpoint;
use overlay_abi::map::{
    AFFINITY, AFFINITY_SIZE, FLOW_QUEUE, FLOW_SHARES, FLOW_TABLE, FLOWS, FLOWS_RESERVE, FRAGMENTS,
    FRAGMENTS_SIZE, MIN_FLOWS,
};
use overlay_abi::services::{FlowShare, FlowTable, share};

use super::encode::Encode as _;
use super::{batch, mmap};

/// The host's memory for each flow, in bytes. A flow itself takes about 250.
const MEMORY_PER_FLOW: u64 = 16 * 1024;
const MAX_FLOWS: u64 = 1 << 22;
/// Each CPU sets up to 128 entries of an LRU map aside, so a smaller one would forget early.
const MIN_LRU_SIZE: u32 = 4096;

/// Returns how many flows the table of this host should hold.
///
/// # Errors
/// The kernel does not tell the size of the memory.
pub fn flows_for_memory() -> Result<u32> {
    let flows = sysinfo().context("reading the size of the memory")?.ram_total() / MEMORY_PER_FLOW;
    // The kernel makes room for a power of two.
    let flows = flows.next_power_of_two().clamp(MIN_FLOWS.into(), MAX_FLOWS);
    Ok(u32::try_from(flows)? - FLOWS_RESERVE)
}

/// The maps whose sizes follow the number of flows, with these sizes.
pub(super) fn map_sizes(flows: u32) -> [(&'static str, u32); 4] {
    let lru = flows.next_power_of_two().max(MIN_LRU_SIZE);
    [
        (FLOW_QUEUE, flows),
        (FLOWS, flows + FLOWS_RESERVE),
        (AFFINITY, lru.min(AFFINITY_SIZE)),
        (FRAGMENTS, lru.min(FRAGMENTS_SIZE)),
    ]
}

/// Lets the programs store new flows in the table that is pinned in `maps`, or keeps them from it.
pub(super) fn admit_new_flows(maps: &Path, admit: bool) -> Result<()> {
    let size = if admit { MapInfo::from_pin(maps.join(FLOW_QUEUE))?.max_entries().into() } else { 0 };
    let mut array: Array<_, FlowTable> =
        Array::try_from(Map::Array(MapData::from_pin(maps.join(FLOW_TABLE))?))?;
    let table = array.get(&0, 0)?;
    if table.size != size {
        array.set(0, FlowTable { size, ..table }, 0)?;
    }
    Ok(())
}

/// Returns how many flows were evicted while they were in use, by their users.
pub(super) fn evicted(shares: &MapData, endpoints: &MapData) -> Result<BTreeMap<FlowUser, u64>> {
    let shares: BTreeMap<u32, FlowShare> =
        mmap::read(shares).with_context(|| format!("reading the BPF map {FLOW_SHARES}"))?;
    let evicted = |index: u32| shares.get(&index).map_or(0, |share| share.evicted);
    let mut by_user = BTreeMap::from([
        (FlowUser::Anybody, evicted(share::ANYBODY)),
        (FlowUser::Clients, evicted(share::CLIENTS)),
    ]);
    batch::for_each_entry(endpoints, |ifindex: &u32, endpoint: &LocalEndpoint| {
        let user = FlowUser::Endpoint(Vni::decode(&endpoint.vni)?, MacAddr::decode(&endpoint.mac)?);
        by_user.insert(user, evicted(share::of_endpoint(*ifindex)));
        Ok(())
    })?;
    by_user.retain(|_, flows| *flows > 0);
    Ok(by_user)
}
