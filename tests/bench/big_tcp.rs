//! TCP streams between hosts whose network cards take frames of more than 64 KB.

use anyhow::Result;
use overlay_harness::{Lab, Node, Topology};

use crate::paths::{self, NetworkPath, UNDERLAY};
use crate::report::progress;
use crate::{Effort, LARGE, compare};

/// A multiple of 64 KB that a kernel with the usual 17 fragments for each packet can fill.
const BIG_FRAME: u32 = 3 << 16;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the labs");
    let labs = [Lab::new(Topology::back_to_back())?, Lab::new(Topology::back_to_back())?];
    let big_hosts = paths::without_agents(&labs[1], "bare-big")?;
    for netns in labs[1].all_nodes().iter().map(Node::netns).chain(&big_hosts.nodes) {
        netns.set_gso_max_size(UNDERLAY, BIG_FRAME)?;
    }
    let paths = [
        paths::without_agents(&labs[0], "bare")?,
        big_hosts,
        paths::overlay(&labs[0])?.0,
        NetworkPath { name: "big", ..paths::overlay(&labs[1])?.0 },
    ];
    compare::heading("BIG TCP", &paths, effort);
    compare::measure_all(&LARGE, "", &paths, effort).map(drop)
}
