//! What the agent costs the traffic of hosts that have neither Docker nor a firewall.
//!
//! | column | the hosts have |
//! |---|---|
//! | idle | an agent without endpoints: programs on the underlay device, and no rules |
//! | one rule | no agent, but one rule that masquerades, and with it connection tracking |
//! | overlay | an agent and an endpoint |

use std::process::Command;

use anyhow::Result;
use overlay_harness::{Lab, Topology};

use crate::paths::{self, NetworkPath};
use crate::report::progress;
use crate::{CONNECTIONS, Effort, Measurement, PACKETS, ROUND_TRIP, beside, compare};

const MEASUREMENTS: [Measurement; 3] = [
    Measurement { figures: &[("p50", Some(1.03))], ..ROUND_TRIP },
    Measurement { figures: &[("", Some(0.97))], ..CONNECTIONS },
    Measurement { figures: &[("", Some(0.95))], ..PACKETS },
];

const MASQUERADE: &str = "table ip nat { chain out { type nat hook postrouting priority srcnat; ip saddr 240.0.0.0/8 masquerade; }; }";

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the labs");
    let (idle, used) = (Lab::new(Topology::back_to_back())?, Lab::new(Topology::back_to_back())?);
    let other = beside::lab()?;
    idle.form_cluster()?;
    let one_rule = paths::without_agents(&idle, "one-rule")?;
    for node in &one_rule.nodes {
        node.output(Command::new("nft").arg(MASQUERADE))?;
    }
    let mut paths = vec![
        paths::without_agents(&idle, "bare")?,
        NetworkPath::between_hosts("idle", &idle),
        NetworkPath { name: "one rule", ..one_rule },
    ];
    for (name, lab) in [("overlay", &used)].into_iter().chain(other.iter().map(|lab| (beside::NAME, lab))) {
        paths::overlay(lab)?;
        paths.push(NetworkPath::between_hosts(name, lab));
    }
    compare::heading("the hosts' own traffic", &paths, effort);
    compare::measure_all(&MEASUREMENTS, "", &paths, effort).map(drop)
}
