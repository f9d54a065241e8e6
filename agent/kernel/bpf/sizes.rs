//! The sizes of the maps. The kernel takes memory for all of an array, and for all buckets of a hash map, when it creates them. So
//! the large maps begin small, and [grow](super::growth) when a node needs more.

use std::ops::RangeInclusive;

use anyhow::{Context as _, Result};
use nix::sys::sysinfo::sysinfo;
use overlay_abi::flow_table::{buckets_for, entries_for};
use overlay_abi::map::{
    self, BACKENDS_SIZE, COUNTERS, FLOW_BUCKETS, FLOW_ENTRIES, FLOW_SHARES, FLOW_SHARES_SIZE, FLOW_TABLE,
    FRAGMENTS, FRAGMENTS_SIZE, Group, MIN_FLOWS,
};

use super::tables;

/// Names of maps, with numbers of entries.
pub(super) type Sizes = Vec<(&'static str, u32)>;

/// Maps begin with one part in so many of their full size.
const FIRST_PART: u32 = 16;

/// The host's memory for each flow, in bytes. A flow itself takes 165.
const MEMORY_PER_FLOW: u64 = 16 * 1024;
const MAX_FLOWS: u64 = 1 << 22;
/// The most flows that a table has room for before it has grown.
const MAX_FIRST_FLOWS: u32 = 3 << 15;
/// The factor by which the flow table grows.
const FLOW_GROWTH: u32 = 4;
/// Each CPU sets up to 128 entries of an LRU map aside, so a smaller one would forget early.
const MIN_LRU_SIZE: u32 = 4096;

/// The full sizes of the maps of a group.
pub(super) fn full(group: Group) -> Result<Sizes> {
    Ok(growing()?.filter(|(of, _)| *of == group).map(|(_, size)| size).collect())
}

/// The maps that grow, each with its group and its full size on this host.
fn growing() -> Result<impl Iterator<Item = (Group, (&'static str, u32))>> {
    let counters = tables::counters_for_cpus()?;
    Ok(map::pinned().filter_map(move |map| {
        let (group, full) = map.growth?;
        Some((group, (map.name, if map.name == COUNTERS { counters } else { full })))
    }))
}

/// The sizes with which a node begins.
pub(super) fn first(flows: u32) -> Result<Sizes> {
    let mut sizes = of_flow_table(flows);
    // Every backend has counters, if the host has the memory.
    let first = |name, full: u32| match name {
        COUNTERS => full.min(BACKENDS_SIZE / FIRST_PART),
        _ => full / FIRST_PART,
    };
    sizes.extend(growing()?.map(|(_, (name, full))| (name, first(name, full))));
    sizes.push((FRAGMENTS, flows.next_power_of_two().clamp(MIN_LRU_SIZE, FRAGMENTS_SIZE)));
    Ok(sizes)
}

/// The maps of a flow table with room for `flows`.
pub(super) fn of_flow_table(flows: u32) -> Sizes {
    vec![
        (FLOW_ENTRIES, entries_for(flows)),
        (FLOW_BUCKETS, buckets_for(flows)),
        (FLOW_TABLE, 1),
        (FLOW_SHARES, FLOW_SHARES_SIZE),
    ]
}

/// Returns the smallest and the largest size of the flow table on this host. With the setting `max_flows`, they are the same.
///
/// # Errors
/// The kernel does not tell the size of the memory.
pub fn flow_table_sizes(max_flows: Option<u32>) -> Result<RangeInclusive<u32>> {
    match max_flows {
        Some(flows) => Ok(flows..=flows),
        None => flows_for_memory(sysinfo().context("reading the size of the memory")?.ram_total()),
    }
}

fn flows_for_memory(bytes: u64) -> Result<RangeInclusive<u32>> {
    let most =
        u32::try_from((bytes / MEMORY_PER_FLOW).next_power_of_two().clamp(MIN_FLOWS.into(), MAX_FLOWS))?;
    Ok((most / FLOW_GROWTH).min(MAX_FIRST_FLOWS)..=most)
}

/// Returns the size that a flow table with room for `flows` grows to, unless that is beyond its largest.
pub const fn next_flow_table_size(flows: u32) -> u32 {
    flows * FLOW_GROWTH
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flow_table_follows_the_memory() {
        let sizes = [1, 4, 24, 1024].map(|gib| flows_for_memory(gib << 30).unwrap());
        assert_eq!(sizes, [16_384..=65_536, 65_536..=262_144, 98_304..=2_097_152, 98_304..=4_194_304]);
        assert_eq!(next_flow_table_size(next_flow_table_size(98_304)), 1_572_864);
    }
}
