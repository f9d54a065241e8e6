//! The flow table of the builds of 0.1.0, which is the hash map FLOWS. Their agents can carry flows over only from such a map.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::maps::{Array, HashMap, Map, MapData, MapInfo};
use overlay_abi::ABI_VERSION;
use overlay_abi::map::{FLOW_ENTRIES, FLOW_TABLE, FLOWS};
use overlay_abi::services::{Flow, FlowKey, scope, state};
use overlay_core::config::FlowTimeouts;

use crate::bpf::encode::decode_flow;
use crate::bpf::{bpffs, flow_table};
use crate::clock;

/// The array with one element for each flow that the table has room for.
const FLOW_QUEUE: &str = "FLOW_QUEUE";
/// The entries that FLOWS has beyond the table's size.
const RESERVE: u32 = 4096;
/// `BPF_F_NO_PREALLOC`.
const NO_PREALLOC: u32 = 1;

/// Returns how many flows the table that is pinned in `maps` has room for, if there is one.
pub(in crate::bpf::handover) fn pinned_size(maps: &Path) -> Option<u32> {
    Some(MapInfo::from_pin(maps.join(FLOWS)).ok()?.max_entries().saturating_sub(RESERVE))
}

/// Lets the programs of such a table store new flows, or keeps them from it. They store none while its size is 0.
pub(in crate::bpf::handover) fn admit_new_flows(maps: &Path, admit: bool) -> Result<()> {
    let size = if admit { MapInfo::from_pin(maps.join(FLOW_QUEUE))?.max_entries().into() } else { 0 };
    let mut table: Array<_, [u64; 3]> =
        Array::try_from(Map::Array(MapData::from_pin(maps.join(FLOW_TABLE))?))?;
    let [present, next, endpoints] = table.get(&0, 0)?;
    if present != size {
        table.set(0, [size, next, endpoints], 0)?;
    }
    Ok(())
}

/// Copies the live flows below `dir` into such a map, in case that the next agent is of an earlier release. Returns their number.
///
/// # Errors
/// The host lacks the memory, or the table is not pinned.
pub fn leave_flows_for_earlier_release(dir: &Path, idle: &FlowTimeouts) -> Result<usize> {
    let maps = bpffs::map_pins(dir, ABI_VERSION);
    let entries = MapData::from_pin(maps.join(FLOW_ENTRIES))?;
    let size = flow_table::pinned_size(&maps).context("the flow table is gone")? + RESERVE;
    let mut copy = HashMap::<_, FlowKey, Flow>::create(size, NO_PREALLOC)?;
    let mut count = 0;
    let now = clock::since_boot();
    flow_table::for_each_entry(&entries, |entry| {
        let (key, flow) = entry.read();
        if count < size as usize
            && key.scope != scope::GUARDED
            && decode_flow(&key, &flow, now)?.is_live(idle)
        {
            copy.insert(key, Flow { state: flow.state & !state::REFINED, ..flow }, 0)?;
            count += 1;
        }
        Ok(())
    })?;
    remove(&maps)?;
    copy.pin(maps.join(FLOWS))?;
    Ok(count)
}

/// Removes such a copy from `maps`.
pub(in crate::bpf::handover) fn remove(maps: &Path) -> Result<()> {
    match fs::remove_file(maps.join(FLOWS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("removing the BPF map {FLOWS}")),
    }
}
