//! TCP streams between hosts whose network cards take frames of more than 64 KB.

use anyhow::Result;
use overlay_harness::{Lab, Node, Topology};

use crate::Effort;
use crate::compare::{self, STREAM};
use crate::paths::{self, NetworkPath, UNDERLAY};
use crate::report::progress;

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
        paths::bare(&labs[0])?,
        NetworkPath { name: "bare hosts, 192 KB", ..big_hosts },
        NetworkPath { name: "Overlay, 64 KB", ..paths::overlay(&labs[0])? },
        NetworkPath { name: "Overlay, 192 KB", ..paths::overlay(&labs[1])? },
    ];
    compare::heading("BIG TCP");
    STREAM.compare(&paths, effort).map(drop)
}
