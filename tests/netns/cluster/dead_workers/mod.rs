//! Workers that vanish: ephemeral ones, and `node prune`.

#[cfg(feature = "long")]
mod long;

use anyhow::{Result, ensure};
use overlay_api::{NodeStatus, routes};
use overlay_harness::{Lab, Node, Topology, eventually};
use serde_json::json;

use crate::steps::{
    TIMEOUT, attach_each, create_network, expect_error, wait_for_finding, wait_for_log, wait_for_node_status,
    wait_for_ping,
};

/// Creates a cluster at the level that users get, and returns the token for workers.
fn init_cluster(manager: &Node) -> Result<String> {
    manager.start()?;
    let token = manager.ctl(&["cluster", "init", "-q", "--advertise-addr", &manager.addr().to_string()])?;
    Ok(token.trim().to_owned())
}

/// Lets a node with a running agent join with the shortest timeout.
fn join_as_ephemeral(worker: &Node, token: &str, manager: &Node) -> Result<()> {
    let manager = std::net::SocketAddr::new(manager.addr(), 2377).to_string();
    worker.ctl(&["cluster", "join", "--ephemeral", "--ephemeral-timeout=10s", "--token", token, &manager])?;
    wait_for_log(worker, "stored the ticket", 1)
}

fn wait_for_members(at: &Node, expected: &[&str]) -> Result<()> {
    eventually(&format!("the members are {expected:?}"), 6 * TIMEOUT, || {
        let members: Vec<_> = at.node_rows()?.into_iter().map(|row| row.hostname).collect();
        ensure!(members == expected, "{members:?}");
        Ok(())
    })
}

/// Creates the network `inner`, which is closed to the nodes in the zone `dmz`.
fn create_inner(manager: &Node) -> Result<()> {
    manager.ctl(&["network", "create", "inner", "--constraint", "node.labels.zone!=dmz"]).map(drop)
}

/// Checks that a node refuses an endpoint in the network `inner`, with this text.
fn expect_kept_out(lab: &Lab, node: &Node, text: &str) -> Result<()> {
    let netns = lab.namespace(&format!("probe-{}", node.name()))?;
    let refusal = node.attach(&netns, "inner", "probe", &[]).err().map(|error| format!("{error:#}"));
    ensure!(
        refusal.as_ref().is_some_and(|it| it.contains("does not meet") && it.contains(text)),
        "{refusal:?}"
    );
    Ok(())
}

#[test]
fn an_ephemeral_worker_that_was_cut_off_returns_with_its_labels_and_the_addresses_that_are_still_free() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let token = init_cluster(n1)?;
        n2.start()?;
        let of_managers = n1.ctl(&["cluster", "join-token", "-q", "manager"])?;
        let join = ["cluster", "join", "--ephemeral", "--token", of_managers.trim(), &n1.addr().to_string()];
        expect_error(n2, &join, &["a manager cannot be ephemeral"])?;
        join_as_ephemeral(n2, &token, n1)?;
        expect_error(
            n1,
            &["node", "update", "n2", "--label-add", "overlay.ephemeral=true"],
            &["10s or more"],
        )?;
        create_network(n1, "blue", &[], &nodes)?;
        let [on_manager, kept] = &attach_each(lab, "blue", nodes)?;
        let lost = lab.attach(n2, "blue", "lost", &[])?;
        create_inner(n1)?;

        lab.disconnect(n2)?;
        n1.ctl(&["node", "update", "n2", "--label-add", "zone=dmz"])?;
        wait_for_members(n1, &["n1"])?;
        let heir = lab.attach(n1, "blue", "heir", &["--ip", &lost.ip4().to_string()])?;
        lab.reconnect(n2)?;
        wait_for_members(n1, &["n1", "n2"])?;
        n2.wait_ready(3 * TIMEOUT)?;
        wait_for_ping(on_manager, kept)?;
        wait_for_ping(kept, &heir)?;
        ensure!(
            !lost.netns.ip("address")?.contains(&format!("{}/", lost.ip4())),
            "the address is in use twice"
        );
        let evidence = format!("lost had {}", lost.ip4());
        let findings = || anyhow::Ok(String::from_utf8(n2.ctl_output(&["doctor"])?.stdout)?);
        ensure!(findings()?.contains(&evidence), "{}", findings()?);
        expect_kept_out(lab, n2, "--label-rm zone")?;

        n2.kill()?;
        n2.start()?;
        n2.wait_ready(3 * TIMEOUT)?;
        ensure!(findings()?.contains(&evidence), "the next agent says: {}", findings()?);
        n2.attach(&lost.netns, "blue", "lost", &[])?;
        ensure!(!findings()?.contains(&evidence), "the container is back: {}", findings()?);
        Ok(())
    });
}

#[test]
fn a_worker_that_is_labelled_ephemeral_while_it_is_cut_off_returns() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let token = init_cluster(n1)?;
        n2.start()?;
        n2.join_cluster(&token, n1)?;
        wait_for_log(n2, "stored the ticket", 1)?;
        lab.disconnect(n2)?;
        n1.ctl(&["node", "update", "n2", "--label-add", "overlay.ephemeral=10s"])?;
        wait_for_members(n1, &["n1"])?;
        lab.reconnect(n2)?;
        wait_for_members(n1, &["n1", "n2"])?;
        n2.wait_ready(3 * TIMEOUT)?;
        let listed = |label: &str| n1.ctl(&["node", "ls", "-q", "--filter", &format!("label={label}")]);
        ensure!(
            listed("overlay.ephemeral=10s")?.lines().count() == 1
                && listed("overlay.unknown")?.trim().is_empty()
        );
        n1.ctl(&["node", "update", "n2", "--label-rm", "overlay.ephemeral"])?;
        ensure!(listed("overlay.ephemeral")?.trim().is_empty());
        Ok(())
    });
}

#[test]
fn prune_frees_the_addresses_of_dead_workers_and_keeps_those_with_data_or_traffic() {
    Lab::run(Topology::of(4), |lab| {
        let [n1, dead, with_data, forwarding] = lab.nodes();
        lab.form_cluster()?;
        let footprint = json!({"services": ["db"], "data": {"db": ["shop_data"]}});
        let change = json!({"Host": [with_data.status()?.node, [{"Footprint": [footprint, 1]}]]});
        n1.ask(&routes::CHANGE_PROJECT.request("shop", &change))?;
        n1.ctl(&["network", "create", "small", "--subnet", "10.9.0.0/29"])?;
        eventually("the worker knows the network", TIMEOUT, || dead.network("small"))?;
        for number in 0..5 {
            lab.attach(dead, "small", &format!("job{number}"), &[])?;
        }
        forwarding.kill()?;
        lab.disconnect(dead)?;
        lab.disconnect(with_data)?;
        wait_for_finding(n1, "subnet_exhausted", "overlayctl node prune")?;
        wait_for_node_status(n1, forwarding, NodeStatus::Down)?;
        wait_for_node_status(n1, with_data, NodeStatus::Down)?;
        let next = lab.namespace("next")?;
        let refusal = n1.attach(&next, "small", "next", &[]).err().map(|error| format!("{error:#}"));
        ensure!(
            refusal.as_ref().is_some_and(|it| it.contains("(n2)") && it.contains("node prune")),
            "{refusal:?}"
        );

        let plan = n1.ctl(&["node", "prune", "--dry-run"])?;
        ensure!(
            ["removed:\n  n2 ", "shop/db", "still forwards"].iter().all(|it| plan.contains(it)),
            "{plan}"
        );
        expect_error(n1, &["node", "prune"], &["no node was removed", "--yes"])?;
        n1.ctl(&["node", "prune", "--yes", "--filter", "name=other"])?;
        ensure!(n1.node_rows()?.len() == 4);
        n1.ctl(&["node", "prune", "--yes"])?;
        wait_for_members(n1, &["n1", "n3", "n4"])?;
        n1.attach(&next, "small", "next", &[]).map(drop)
    });
}
