//! An agent starts while the only other one is away, so nobody can tell it that node's endpoints.

use anyhow::ensure;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology};

use crate::steps::{attach_each, create_network};

#[test]
fn endpoints_without_an_agent_outlast_a_restart_of_their_only_peer() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&[&a, &b])?;
        n2.kill()?;
        n1.stop()?;
        n1.start()?;
        // It is ready when it has given up waiting for facts.
        n1.wait_ready(READY_TIMEOUT)?;
        ensure!(n1.status()?.nodes_alive == 1);
        (0..10).try_for_each(|_| probes.wait_for_traffic())?;
        probes.stop_without_loss()
    });
}
