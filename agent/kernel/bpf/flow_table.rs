//! The state of the flow table, and the flows that did not fit.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData, MapInfo};
use overlay_abi::LocalEndpoint;
use overlay_abi::map::{FLOW_QUEUE, FLOW_SHARES, FLOW_TABLE, FLOWS, FLOWS_RESERVE};
use overlay_abi::services::{FlowShare, FlowTable, share};
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::flows::FlowUser;

use super::encode::Encode as _;
use super::{batch, mmap};

/// Returns how many flows the table that is pinned in `maps` has room for, if there is one.
pub(super) fn pinned_size(maps: &Path) -> Option<u32> {
    Some(MapInfo::from_pin(maps.join(FLOWS)).ok()?.max_entries().saturating_sub(FLOWS_RESERVE))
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
