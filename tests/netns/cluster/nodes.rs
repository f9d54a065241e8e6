//! Nodes leave the cluster, are removed from it, and have labels.

use anyhow::{Result, ensure};
use overlay_api::{NodeDetail, NodeRow};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_endpoints, wait_for_ping};

#[test]
fn a_node_leaves_and_joins_again() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        n1.start()?;
        n2.start()?;
        let before = n2.netns().interfaces()?;
        let token = n1.init_cluster()?;
        n2.join_cluster(&token, n1)?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        wait_for_ping(&a, &b)?;

        let refusal = n2.ctl_fails(&["cluster", "leave"])?;
        ensure!(refusal.contains("1 endpoints") && refusal.contains("hint:"), "{refusal}");
        let refusal = n1.ctl_fails(&["cluster", "leave"])?;
        ensure!(refusal.contains("is a manager") && refusal.contains("hint:"), "{refusal}");
        wait_for_ping(&a, &b)?;

        n2.ctl(&["cluster", "leave", "--force"])?;
        ensure!(n2.netns().interfaces()? == before, "{:?}", n2.netns().interfaces()?);
        ensure!(b.netns.interfaces()? == ["lo"], "{:?}", b.netns.interfaces()?);
        ensure!(n2.status()?.node.is_none(), "{:?}", n2.status()?);
        wait_for_endpoints(&[n1], &["blue/n1"])?;
        ensure!(rows(n1)?.len() == 1, "{:?}", rows(n1)?);

        // The node can join again without a restart of its agent.
        n2.join_cluster(&token, n1)?;
        n2.wait_ready(READY_TIMEOUT)?;
        let again = lab.attach(n2, "blue", "again", &[])?;
        wait_for_ping(&a, &again)
    });
}

#[test]
fn a_removed_node_knows_it_and_loses_access() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b, _] = attach_each(lab, "blue", nodes)?;

        let refusal = n1.ctl_fails(&["node", "rm", "n3"])?;
        ensure!(refusal.contains("n3 is alive") && refusal.contains("--force"), "{refusal}");
        let refusal = n1.ctl_fails(&["node", "rm", "--force", "n1"])?;
        ensure!(refusal.contains("cannot remove itself") && refusal.contains("leave"), "{refusal}");
        n1.ctl(&["node", "rm", "--force", "n3"])?;
        eventually("n3 reports that it was removed", TIMEOUT, || {
            let waiting_for = n3.status()?.waiting_for.join("\n");
            for words in ["removed from the cluster", "overlayctl cluster leave --force"] {
                ensure!(waiting_for.contains(words), "n3 waits for: {waiting_for}");
            }
            Ok(())
        })?;
        for node in [n1, n2] {
            eventually(&format!("{} rejects gossip with n3's old key", node.name()), TIMEOUT * 2, || {
                let refused = node.status()?.gossip.refused;
                ensure!(refused.contains_key("unknown_key"), "{refused:?}");
                Ok(())
            })?;
        }
        wait_for_endpoints(&[n1, n2], &["blue/n1", "blue/n2"])?;
        ensure!(rows(n2)?.iter().all(|row| row.hostname != "n3"), "{:?}", rows(n2)?);
        wait_for_ping(&a, &b)?;
        n2.kill()?;
        eventually("n2 is declared dead and can be removed", TIMEOUT, || n1.ctl(&["node", "rm", "n2"]))?;
        ensure!(rows(n1)?.len() == 1, "{:?}", rows(n1)?);
        Ok(())
    });
}

#[test]
fn node_labels_persist_after_a_restart() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["node", "update", "n1", "--label-add", "rack=b4", "--label-add", "disk=ssd"])?;
        n1.ctl(&["node", "update", "n1", "--label-rm", "disk", "--availability", "pause"])?;
        n1.stop()?;
        n1.start()?;
        let detail: Vec<NodeDetail> = serde_json::from_str(&n1.ctl(&["node", "inspect", "n1"])?)?;
        let labels: Vec<_> = detail[0].labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        ensure!(labels == ["rack=b4"], "{detail:?}");
        Ok(())
    });
}

fn rows(node: &Node) -> Result<Vec<NodeRow>> {
    node.ctl_json(&["node", "ls"])
}
