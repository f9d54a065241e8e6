//! Managers whose disks go back in time: beside absent nodes, and beside other managers.

use anyhow::{Result, ensure};
use overlay_harness::Tunnel;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use crate::cluster::snapshots::{recover, return_to_snapshot, take_snapshot, wait_for_first_finding};
use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_ping, wait_until_told};

#[test]
fn workers_keep_their_history_although_the_manager_has_overtaken_it_while_they_were_away() {
    Lab::run(Topology::of(3).over_ipv6(), |lab| {
        let nodes @ [manager, n2, n3] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        lab.form_cluster()?;
        manager.ctl(&["cluster", "encryption", "on"])?;
        take_snapshot(manager)?;
        create_network(manager, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", [n2, n3])?;
        [n2, n3].iter().try_for_each(|node| node.stop())?;
        return_to_snapshot(manager)?;
        overtake(manager)?;
        [n2, n3].iter().try_for_each(|node| node.start())?;
        nodes.iter().try_for_each(|node| wait_for_first_finding(node, "manager_behind"))?;
        wait_for_ping(&endpoints[0], &endpoints[1])?;
        recover(&nodes, "network blue")?;
        wait_for_ping(&lab.attach(manager, "blue", "new", &[])?, &endpoints[1])
    });
}

/// One worker does not stop the manager, so that overtakes it.
#[test]
fn the_only_worker_confirms_nothing_of_another_history() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, worker] = lab.nodes();
        lab.form_cluster()?;
        create_network(manager, "red", &[], &nodes)?;
        let _db = lab.attach(worker, "red", "db", &["--label", "overlay.tag.role=db"])?;
        take_snapshot(manager)?;
        create_network(manager, "blue", &["--allow-overlap"], &nodes)?;
        let [a, b] = ["a", "b"].map(|name| lab.attach(worker, "blue", name, &[]));
        let (a, b) = (a?, b?);
        let probes = ProbeMesh::start(&[&a, &b])?;

        return_to_snapshot(manager)?;
        wait_until_told(worker, "lacks changes")?;
        let policy = ["policy", "create", "db", "--for=tag.role=db", "--in=none", "--wait"];
        expect_error(manager, &policy, &["n2", "another history"])?;
        overtake(manager)?;
        worker.stop().and_then(|()| worker.start())?;
        wait_until_told(worker, "lacks changes")?;
        wait_for_first_finding(manager, "manager_behind")?;
        recover(&nodes, "network blue")?;
        probes.stop_without_loss()
    });
}

#[test]
fn one_of_three_managers_that_went_back_catches_up_and_votes() {
    Lab::run(Topology::of(3), |lab| {
        let nodes = lab.nodes::<3>();
        lab.form_managers()?;
        for node in nodes {
            take_snapshot(node)?;
            create_network(node, node.name(), &["--allow-overlap"], &nodes)?;
            node.ctl(&["cluster", "key", "rotate"])?;
            return_to_snapshot(node)?;
            eventually("it has caught up", 2 * TIMEOUT, || node.network(node.name()))?;
            nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        }
        nodes[0].kill()?;
        overtake(nodes[2])?;
        ensure!(
            !nodes.iter().any(|node| node.log().contains("panicked") || node.log().contains("lacks changes"))
        );
        Ok(())
    });
}

#[test]
fn a_manager_that_went_back_to_when_it_was_alone_stops_and_the_others_go_on() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        take_snapshot(n1)?;
        n1.ctl(&["node", "promote", "n2", "n3"])?;
        create_network(n1, "blue", &[], &nodes)?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        return_to_snapshot(n1)?;
        wait_until_told(n1, "lacks changes")?;
        eventually("the others remove it", 3 * TIMEOUT, || n2.ctl(&["node", "rm", "--force", "n1"]))?;
        create_network(n2, "after", &["--allow-overlap"], &[n2, n3])
    });
}

/// Makes more changes than any test has lost.
fn overtake(manager: &Node) -> Result<()> {
    (0..15).try_for_each(|number| {
        let change = ["node", "update", manager.name(), "--label-add", &format!("count={number}")];
        eventually("a change is made", 2 * TIMEOUT, || manager.ctl(&change)).map(drop)
    })?;
    manager.ctl(&["node", "update", manager.name(), "--label-rm", "count"]).map(drop)
}
