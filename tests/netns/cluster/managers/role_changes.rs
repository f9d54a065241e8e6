//! The manager role moves to other nodes: the cluster accepts changes afterwards, and traffic continues.

use anyhow::{Result, ensure};
use overlay_api::NodeRow;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use super::{create_network_eventually, promote, wait_for_network};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

/// The names of the nodes that are managers, as listed by the node `at`.
fn managers(at: &Node) -> Result<Vec<String>> {
    let rows: Vec<NodeRow> = at.ctl_json(&["node", "ls"])?;
    Ok(rows.into_iter().filter(|row| row.manager.is_some()).map(|row| row.hostname).collect())
}

#[test]
fn the_only_manager_role_moves_between_nodes_without_packet_loss() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&[&a, &b])?;
        for round in 0..2 {
            for (from, to) in [(n1, n2), (n2, n1)] {
                from.ctl(&["node", "promote", to.name()])?;
                from.ctl(&["node", "demote", from.name()])?;
                ensure!(managers(to)? == [to.name()], "{:?}", managers(to)?);
                let name = format!("by-{}-{round}", to.name());
                to.ctl(&["network", "create", &name])?;
                wait_for_network(&nodes, &name)?;
                nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
            }
        }
        probes.stop_without_loss()
    });
}

#[test]
fn a_manager_demotes_itself_and_another_one_in_one_command() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        promote(n1, &[n2, n3])?;
        n1.ctl(&["node", "demote", "n1", "n2"])?;
        create_network_eventually(n3, "by-n3")?;
        ensure!(managers(n3)? == ["n3"], "{:?}", managers(n3)?);
        Ok(())
    });
}

#[test]
fn the_remaining_manager_works_after_the_leader_leaves_or_is_removed_by_force() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, worker] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [_, _, on_worker] = attach_each(lab, "blue", nodes)?;

        promote(n1, &[n2])?;
        n1.ctl(&["cluster", "leave", "--force"])?;
        ensure!(managers(n2)? == ["n2"], "{:?}", managers(n2)?);
        create_network_eventually(n2, "without-n1")?;
        wait_for_network(&[n2, worker], "without-n1")?;

        let token = n2.ctl(&["cluster", "join-token", "-q", "manager"])?;
        n1.join_cluster(token.trim(), n2)?;
        // n2 is the leader. It can be removed only after n1 has caught up with the Raft log.
        eventually("n2 is removed", TIMEOUT, || n1.ctl(&["node", "rm", "--force", "n2"]))?;
        ensure!(managers(n1)? == ["n1"], "{:?}", managers(n1)?);
        create_network_eventually(n1, "without-n2")?;
        wait_for_network(&[n1, worker], "without-n2")?;
        n1.wait_ready(READY_TIMEOUT)?;
        worker.wait_ready(READY_TIMEOUT)?;
        let late = lab.attach(n1, "blue", "late", &[])?;
        wait_for_ping(&late, &on_worker)
    });
}

/// When one of two managers is dead, the other has no majority. It can only continue by force, and the error message
/// says how.
#[cfg(feature = "long")]
#[test]
fn one_of_two_managers_continues_with_force_new_cluster_after_the_other_died() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        promote(n1, &[n2])?;
        n1.kill()?;
        // At first, n2 only knows that it cannot reach the leader.
        eventually("the refusal says what is wrong and what to do", READY_TIMEOUT, || {
            let refusal = n2.ctl_fails(&["node", "rm", "--force", "n1"])?;
            for words in ["no majority", "n1", "overlayctl cluster init --force-new-cluster"] {
                ensure!(refusal.contains(words), "the error is: {refusal}");
            }
            Ok(())
        })?;
        n2.ctl(&["cluster", "init", "--force-new-cluster", "-q"])?;
        n2.wait_ready(READY_TIMEOUT)?;
        n2.ctl(&["network", "create", "after"]).map(drop)
    });
}
