//! Failovers whose witnesses come late, were removed, or have just been upgraded.

use anyhow::ensure;
use overlay_harness::{Lab, Topology, binaries, eventually, release};

use super::hook::IP;
use super::witnesses::{start_in_cloud, wait_for_witnesses};
use super::{front, wait_for_holder, wait_until_served};
use crate::steps::{TIMEOUT, wait_for_finding, wait_until_told};

#[test]
fn a_witness_that_starts_after_the_holders_death_confirms_it() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let site = start_in_cloud(lab)?;
        for node in [n2, n1] {
            node.kill()?;
            lab.disconnect(node)?;
        }
        wait_for_finding(n3, "node_cut_off", "n3")?;
        lab.reconnect(n2)?;
        n2.start()?;
        wait_for_finding(n2, "node_down", "n1")?;
        wait_for_holder(lab, n3, "node-failed", Some(n1))?;
        wait_until_served(site.external.client(), &[IP])
    });
}

#[test]
fn an_upgrade_alone_takes_the_votes_of_dead_workers() {
    let former = release("7b6202d").unwrap().join("overlayd");
    Lab::run(Topology::of(5).default_flow_table(), |lab| {
        let [n1, n2, n3, n4, n5] = lab.nodes();
        lab.all_nodes().iter().for_each(|node| node.install(former.clone()));
        let site = start_in_cloud(lab)?;
        for worker in [n4, n5] {
            lab.disconnect(worker)?;
            worker.kill()?;
        }
        wait_for_finding(n3, "address_without_standby", "three running nodes")?;
        let current = binaries::overlayd()?;
        // One node goes back for a while.
        for (node, program) in [(n1, &current), (n2, &current), (n3, &current), (n2, &former), (n2, &current)]
        {
            node.stop()?;
            node.install(program.clone());
            node.start()?;
            node.wait_ready(6 * TIMEOUT)?;
            wait_until_served(site.external.client(), &[IP])?;
        }
        wait_for_witnesses(n3, &["n1", "n2", "n3"])?;
        lab.disconnect(n1)?;
        wait_for_holder(lab, n3, "node-failed", Some(n1))?;
        wait_until_served(site.external.client(), &[IP])
    });
}

#[test]
fn removed_nodes_give_the_address_up_although_they_are_most_of_its_witnesses() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let _site = start_in_cloud(lab)?;
        n1.ctl(&["address", "move", "front", "n2"])?;
        lab.disconnect(n1)?;
        n1.ctl(&["node", "rm", "--force", "n2", "n3"])?;
        lab.reconnect(n1)?;
        wait_until_told(n2, "was removed")?;
        eventually("only the member announces it", 3 * TIMEOUT, || {
            let rows = [front(n1)?, front(n2)?, front(n3)?];
            ensure!(
                rows[0].nodes == ["n1"] && rows.iter().flat_map(|row| &row.nodes).all(|node| node == "n1"),
                "{rows:?}"
            );
            Ok(())
        })
    });
}
