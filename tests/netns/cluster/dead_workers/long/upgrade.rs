//! Membership, witnesses and projects beside a manager of 0.6.0, and through the rise to level 8.

use anyhow::{Result, ensure};
use overlay_api::model::Labels;
use overlay_api::{Backup, routes};
use overlay_core::cluster::intent::{Intent, State};
use overlay_harness::{Lab, Node, Topology, binaries, eventually, release};
use serde_json::json;

use crate::cluster::dead_workers::{init_cluster, join_as_ephemeral, wait_for_members};
use crate::steps::TIMEOUT;

fn upgrade(node: &Node) -> Result<()> {
    node.stop()?;
    node.install(binaries::overlayd()?);
    node.start()?;
    node.wait_ready(6 * TIMEOUT)
}

/// The intent as a manager stores it.
fn stored(lab: &Lab, manager: &Node) -> Result<Intent> {
    let file = lab.folder().join("backup");
    manager.ctl(&["cluster", "backup", &file.display().to_string()])?;
    let backup: Backup = serde_json::from_slice(&std::fs::read(&file)?)?;
    std::fs::remove_file(file)?;
    Ok(serde_json::from_str::<State>(&backup.state)?.intent)
}

#[test]
fn a_manager_of_0_6_0_applies_all_changes_of_nodes_and_the_rise_moves_them_out_of_the_labels() {
    Lab::run(Topology::of(3), |lab| {
        let ([older, worker, newer], former) = (lab.nodes(), release("eb28f16")?.join("overlayd"));
        [older, worker].into_iter().for_each(|node| node.install(former.clone()));
        let token = init_cluster(older)?;
        worker.start()?;
        join_as_ephemeral(worker, &token, older)?;
        upgrade(worker)?;
        newer.start()?;
        newer.join_cluster(&token, older)?;
        older.ctl(&["node", "promote", "n3"])?;
        newer.ctl(&["address", "create", "front", "203.0.113.7", "--announce", "bgp"])?;
        newer.ctl(&[
            "node",
            "update",
            "n2",
            "--label-add",
            "overlay.unknown=why",
            "--label-add",
            "zone=a",
        ])?;
        let change = json!({"Host": [worker.status()?.node, [{"Footprint": [{"services": ["web"]}, 1]}]]});
        newer.ask(&routes::CHANGE_PROJECT.request("shop", &change))?;
        let labels =
            |at: &Node| -> Result<Labels> { Ok(at.ask(&routes::INSPECT_NODE.request("n2"))?.labels) };
        let said = labels(older)?;
        let keys =
            ["overlay.compose.shop", "overlay.ephemeral", "overlay.record.shop", "overlay.unknown", "zone"];
        ensure!(said.keys().eq(keys), "{said:?}");

        lab.disconnect(worker)?;
        wait_for_members(older, &["n1", "n3"])?;
        lab.reconnect(worker)?;
        wait_for_members(older, &["n1", "n2", "n3"])?;
        worker.wait_ready(6 * TIMEOUT)?;
        ensure!(keys.iter().all(|key| labels(older).is_ok_and(|now| now.get(*key) == said.get(*key))));

        upgrade(older)?;
        let (before, said) = (stored(lab, newer)?, labels(newer)?);
        ensure!(before.witnesses.addresses.len() == 1, "{:?}", before.witnesses);
        eventually("the level rises", 3 * TIMEOUT, || newer.ctl(&["cluster", "update", "--level", "8"]))?;
        let after = stored(lab, older)?;
        ensure!(after.nodes.values().flat_map(|node| node.labels.keys()).eq(["zone"]), "{:?}", after.nodes);
        ensure!(after.witnesses.addresses.len() == 1 && labels(worker)? == said);

        worker.ctl(&["cluster", "leave"])?;
        newer.ctl(&["cluster", "leave", "--force"])?;
        wait_for_members(older, &["n1"])?;
        older.ctl(&["address", "rm", "front"]).map(drop)
    });
}
