//! Managers work with 300 ms of round trip between them, also after restarts.

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, World, eventually};

use crate::steps::TIMEOUT;

#[test]
fn managers_far_apart_join_and_find_their_majority_after_restarts() {
    Lab::run(Topology::of(4), |lab| {
        let _cables = World::FarApart.prepare(lab)?;
        let nodes @ [n1, n2, n3, worker] = lab.nodes();
        lab.form_managers_of(&[n1, n2, n3])?;
        worker.start()?;
        worker.join_cluster(n2.ctl(&["cluster", "join-token", "-q", "worker"])?.trim(), n2)?;
        change_and_wait(&nodes, "first")?;
        let gossip_before = worker.log().matches("member is down").count();
        ensure!(gossip_before == 0, "gossip has taken a node for dead");

        for (round, restarted) in [&[n1][..], &[n2], &[n3], &[n1, n2, n3]].into_iter().enumerate() {
            restarted.iter().try_for_each(|node| if round % 2 == 0 { node.stop() } else { node.kill() })?;
            restarted.iter().try_for_each(|node| node.start())?;
            change_and_wait(&nodes, &format!("round{round}"))?;
        }
        Ok(())
    });
}

/// Waits until all nodes are ready. Then a change through each manager must succeed at the first attempt.
fn change_and_wait(nodes: &[&Node; 4], name: &str) -> Result<()> {
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
    for manager in &nodes[..3] {
        let name = format!("{name}-{}", manager.name());
        manager.ctl(&["network", "create", &name])?;
        eventually("the worker has the network", TIMEOUT, || nodes[3].network(&name))?;
    }
    Ok(())
}
