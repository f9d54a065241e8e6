//! On Linux 6.1, a packet's program can interrupt one that the agent runs. So the two must not have the same per-CPU scratch maps.

use std::collections::BTreeSet;

use aya::maps::{MapInfo, MapType};
use aya::programs::loaded_programs;
use overlay_abi::{map, program};
use overlay_core::config::FlowTimeouts;
use overlay_harness::pinned_maps;

use crate::netns::{Bpffs, FLOWS, Netns};

#[test]
fn the_agents_own_programs_share_no_scratch_map_with_those_of_packets() {
    let netns = Netns::new();
    let bpffs = Bpffs::new();
    let mut data_path = bpffs.data_path().load().unwrap();
    assert_scratch_is_apart(&bpffs);

    assert!(netns.enter(|| data_path.grow_flow_table(4 * FLOWS, &FlowTimeouts::default())).unwrap());
    assert_scratch_is_apart(&bpffs);
}

fn assert_scratch_is_apart(bpffs: &Bpffs) {
    let pinned_id = |name| MapInfo::from_pin(pinned_maps(&bpffs.dir()).join(name)).unwrap().id();
    let pinned = map::ALL.map(pinned_id);
    let flow_table = pinned_id(map::FLOW_TABLE);
    let is_per_cpu = |id| MapInfo::from_id(id).unwrap().map_type().unwrap() == MapType::PerCpuArray;
    let mut of_agent = BTreeSet::new();
    let mut of_packets = BTreeSet::new();
    // The programs of other tests may go at any time.
    for info in loaded_programs().flatten() {
        let Some(maps) = info.map_ids().ok().flatten().filter(|maps| maps.contains(&flow_table)) else {
            continue;
        };
        let is_of_agent = matches!(info.name_as_str(), Some(program::CARRY_FLOW | program::ADOPT_FLOW));
        let scratch = if is_of_agent { &mut of_agent } else { &mut of_packets };
        scratch.extend(maps.into_iter().filter(|id| !pinned.contains(id) && is_per_cpu(*id)));
    }
    assert!(!of_agent.is_empty() && !of_packets.is_empty());
    assert!(of_agent.is_disjoint(&of_packets), "{of_agent:?} and {of_packets:?}");
}
