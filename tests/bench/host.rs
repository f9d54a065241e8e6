//! What the agent costs the traffic of hosts that have neither Docker nor a firewall.
//!
//! An agent without endpoints has programs on the underlay device, and no rules. One rule that masquerades other packets
//! shows what connection tracking costs without an agent.

use std::process::Command;

use anyhow::Result;
use overlay_harness::Topology;

use crate::Effort;
use crate::beside::Labs;
use crate::compare::Goal::ToFirstPath;
use crate::compare::{self, CONNECTIONS, Measurement, PACKETS, ROUND_TRIP};
use crate::paths::{self, NetworkPath};
use crate::report::progress;

const IDLE: &str = "an agent without endpoints";
const IN_USE: &str = "an agent with an endpoint";

const MEASUREMENTS: [Measurement; 3] = [
    ROUND_TRIP.with_goals(&[(IN_USE, ToFirstPath(1.03))]),
    CONNECTIONS,
    PACKETS.with_goals(&[(IN_USE, ToFirstPath(0.95))]),
];

const MASQUERADE: &str = "table ip nat { chain out { type nat hook postrouting priority srcnat; ip saddr 240.0.0.0/8 masquerade; }; }";

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the labs");
    let (idle, in_use) = (Labs::new(Topology::back_to_back())?, Labs::new(Topology::back_to_back())?);
    let one_rule = paths::without_agents(idle.own(), "one-rule")?;
    for node in &one_rule.nodes {
        node.output(Command::new("nft").arg(MASQUERADE))?;
    }
    let mut paths = vec![paths::bare(idle.own())?, NetworkPath { name: "one rule, no agent", ..one_rule }];
    paths.extend(idle.paths(|lab| lab.form_cluster().map(|()| [NetworkPath::between_hosts(IDLE, lab)]))?);
    paths.extend(in_use.paths(|lab| paths::overlay(lab).map(|_| [NetworkPath::between_hosts(IN_USE, lab)]))?);
    compare::heading("the hosts' own traffic");
    compare::measure_all(&MEASUREMENTS, "", &paths, effort)
}
