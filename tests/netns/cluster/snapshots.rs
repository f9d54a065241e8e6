//! A manager's disk goes back in time.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::Diagnosis;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, command, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_until_told};

#[test]
fn a_manager_that_returns_from_a_snapshot_says_so_and_recovers() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [manager, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        take_snapshot(manager)?;
        create_network(manager, "blue", &[], &nodes)?;
        manager.ctl(&["cluster", "key", "rotate"])?;
        let endpoints = attach_each(lab, "blue", [n2, n3])?;
        let probes = ProbeMesh::start(&endpoints.each_ref())?;

        return_to_snapshot(manager)?;
        nodes.iter().try_for_each(|node| wait_until_told(node, "lacks changes"))?;
        expect_error(manager, &["network", "create", "lost"], &["n2", "n3", "--force-new-cluster"])?;
        wait_for_first_finding(manager, "manager_behind")?;
        recover(&nodes, "network blue")?;
        probes.stop_without_loss()
    });
}

pub(crate) fn take_snapshot(node: &Node) -> Result<()> {
    node.stop()?;
    let state = node.state_dir();
    command::output(Command::new("cp").arg("-aT").arg(&state).arg(state.with_extension("snapshot")))?;
    node.start()?;
    node.wait_ready(READY_TIMEOUT)
}

pub(crate) fn return_to_snapshot(node: &Node) -> Result<()> {
    node.kill()?;
    fs::remove_dir_all(node.state_dir())?;
    fs::rename(node.state_dir().with_extension("snapshot"), node.state_dir())?;
    node.start()
}

/// Follows the hint on the first node, and checks that changes reach all nodes again.
pub(crate) fn recover(nodes: &[&Node], recovered: &str) -> Result<()> {
    let output = nodes[0].ctl(&["cluster", "init", "--force-new-cluster"])?;
    ensure!(output.contains(recovered) && !output.contains("Not recovered"), "{output}");
    create_network(nodes[0], "after", &["--allow-overlap"], nodes)?;
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))
}

/// Waits until `doctor` names this kind first, and blames no port.
pub(crate) fn wait_for_first_finding(node: &Node, kind: &str) -> Result<()> {
    eventually(&format!("{} finds {kind} first", node.name()), 3 * TIMEOUT, || {
        let Diagnosis { findings, .. } =
            serde_json::from_slice(&node.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
        let blames_port = findings.iter().any(|finding| finding.kind.ends_with("_blocked"));
        ensure!(findings.first().is_some_and(|first| first.kind == kind) && !blames_port, "{findings:#?}");
        Ok(())
    })
}
