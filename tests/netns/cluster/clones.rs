//! A copy of a member's state directory on another host harms nobody.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::NodeRow;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, command};

use crate::steps::{attach_each, create_network, expect_error, wait_for_ping, wait_until_told};

#[test]
fn a_clone_says_what_it_is_and_leaves_without_its_original() {
    Lab::run(Topology::of(3), |lab| {
        let [manager, worker, clone] = lab.nodes();
        let token = lab.form_cluster_of(&[manager, worker])?;
        create_network(manager, "blue", &[], &[manager, worker])?;
        // The lab's hosts share their files, so the clone's image must be without endpoints.
        worker.stop()?;
        copy_state(worker, clone)?;
        worker.start()?;
        let [a, b] = attach_each(lab, "blue", [manager, worker])?;
        let probes = ProbeMesh::start(&[&a, &b])?;

        clone.start()?;
        wait_until_told(clone, &format!("a clone of the node that runs at {}", worker.addr()))?;
        expect_error(clone, &["cluster", "set-address"], &["clone", "cluster leave"])?;
        expect_error(clone, &["service", "create", "web", "--network", "blue"], &["clone"])?;
        clone.ctl(&["cluster", "leave"])?;
        clone.join_cluster(&token, manager)?;
        wait_for_ping(&lab.attach(clone, "blue", "new", &[])?, &b)?;

        worker.wait_ready(READY_TIMEOUT)?;
        let rows: Vec<NodeRow> = manager.ctl_json(&["node", "ls"])?;
        ensure!(rows.len() == 3, "{rows:?}");
        probes.stop_without_loss()
    });
}

/// Gives `clone` the state of `original`. Neither agent may run.
pub(crate) fn copy_state(original: &Node, clone: &Node) -> Result<()> {
    command::output(Command::new("cp").arg("-aT").arg(original.state_dir()).arg(clone.state_dir())).map(drop)
}
