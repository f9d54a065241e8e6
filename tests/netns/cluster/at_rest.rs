//! What an agent keeps while nothing happens.

use std::time::Duration;

use anyhow::ensure;
use overlay_harness::{Lab, Topology, eventually};

use crate::steps::memory;

/// Loading the programs takes more than 30 MB of heap, and less than 10 stay in use.
const MAX_ANONYMOUS_KB: u64 = 20_000;

#[test]
fn an_agent_returns_the_memory_that_its_start_has_needed() {
    // With this flow table, the agent finds no programs of an earlier lab.
    Lab::run(Topology::of(1).without_capture().default_flow_table(), |lab| {
        let [node] = lab.nodes();
        node.start()?;
        eventually("the heap is small", Duration::from_secs(10), || {
            let kilobytes = memory(node)?;
            ensure!(kilobytes < MAX_ANONYMOUS_KB, "it has {kilobytes} kB");
            Ok(())
        })
    });
}
