//! A manager that reaches the leader, but has not got its latest changes.

use std::process::Command;

use anyhow::{Context as _, ensure};
use overlay_harness::{Lab, Topology, eventually};

use super::closed_port::close;
use super::faults::leader;
use super::{create_network_eventually, form_voters};
use crate::steps::TIMEOUT;

/// The follower has not heard of the first network, so it chooses the same subnet.
#[test]
fn a_subnet_that_the_node_has_chosen_is_not_blamed_on_the_user() {
    Lab::run(Topology::of(3), |lab| {
        let mut nodes: [_; 3] = lab.nodes();
        form_voters(lab)?;
        let first = leader(&nodes).context("no leader")?;
        nodes.sort_by_key(|node| node.name() != first.name());
        let [leading, _, behind] = nodes;
        // Its stream of changes is among the open connections.
        let open = behind.netns().output(Command::new("ss").args([
            "-Htn",
            "state",
            "established",
            "dport",
            "2377",
        ]))?;
        let ports = open.lines().filter_map(|line| line.split_whitespace().nth(2)?.rsplit(':').next());
        let rule =
            format!("iif != lo tcp dport {{ {} }} drop", Vec::from_iter(ports.chain(["2377"])).join(", "));
        close(behind, "input", &rule)?;
        create_network_eventually(leading, "first")?;
        let mut errors = String::new();
        eventually("the follower creates a network", TIMEOUT * 6, || {
            errors += &String::from_utf8_lossy(&behind.ctl_output(&["network", "create", "second"])?.stderr);
            leading.network("second")
        })?;
        ensure!(!errors.contains("overlaps"), "{errors}");
        Ok(())
    });
}
