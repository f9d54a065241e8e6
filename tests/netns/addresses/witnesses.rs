//! The witnesses of an address of a cloud, beside dead workers.

use std::fs;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually};

use super::hook::{IP, install_hook};
use super::{Site, front, wait_for_holder, wait_until_served};
use crate::steps::TIMEOUT;

/// Starts a site whose address is on n1, the only manager, and whose backend is on n3.
pub(super) fn start_in_cloud(lab: &Lab) -> Result<Site> {
    let nodes = lab.all_nodes();
    nodes.iter().try_for_each(|node| install_hook(lab, node))?;
    let mut site = Site::start(lab)?;
    fs::write(lab.folder().join("router"), site.external.router().path().as_os_str().as_encoded_bytes())?;
    site.add_backend(lab, &nodes[2])?;
    nodes[0].ctl(&["address", "create", "front", IP, "--announce", "hook"])?;
    eventually("the address moves to n1", 3 * TIMEOUT, || nodes[0].ctl(&["address", "move", "front", "n1"]))?;
    wait_until_served(site.external.client(), &[IP])?;
    Ok(site)
}

pub(super) fn wait_for_witnesses(at: &Node, expected: &[&str]) -> Result<()> {
    eventually(&format!("the witnesses are {expected:?}"), 6 * TIMEOUT, || {
        let row = front(at)?;
        ensure!(row.witnesses == expected && row.warnings.is_empty(), "{row:?}");
        Ok(())
    })
}

#[test]
fn an_address_fails_over_without_a_manager_beside_two_dead_workers() {
    Lab::run(Topology::of(5), |lab| {
        let [n1, _, n3, n4, n5] = lab.nodes();
        let site = start_in_cloud(lab)?;
        for worker in [n4, n5] {
            lab.disconnect(worker)?;
            worker.kill()?;
        }
        wait_for_witnesses(n3, &["n1", "n2", "n3"])?;
        lab.disconnect(n1)?;
        wait_for_holder(lab, n3, "node-failed", Some(n1))?;
        wait_until_served(site.external.client(), &[IP])
    });
}
