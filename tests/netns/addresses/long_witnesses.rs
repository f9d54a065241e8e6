//! Failovers whose witnesses come late, or were removed.

use anyhow::ensure;
use overlay_harness::{Lab, Topology, eventually};

use super::hook::IP;
use super::witnesses::start_in_cloud;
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
