//! After a boot, an agent may start before its advertised address or its underlay device exists. It waits for them.

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping, wait_until_told};

#[test]
fn an_agent_waits_for_its_ipv4_address() {
    an_agent_starts_without_its_address(Topology::of(2));
}

/// The kernel uses a new IPv6 address only after duplicate address detection (RFC 4862, section 5.4).
#[test]
fn an_agent_waits_for_its_ipv6_address() {
    an_agent_starts_without_its_address(Topology::of(2).over_ipv6());
}

fn an_agent_starts_without_its_address(topology: Topology) {
    Lab::run(topology, |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        // The manager first, then the worker.
        for (node, here) in nodes.into_iter().zip([&a, &b]) {
            let sibling = lab.attach(node, "blue", &format!("sibling-{}", node.name()), &[])?;
            let pins = node.pins();
            node.stop()?;
            change_address(node, "del")?;
            node.start()?;
            wait_until_missing_address_is_reported(node)?;
            ensure!(node.pins() == pins, "{pins:#?} became {:#?}", node.pins());
            Ping::to(sibling.ip4()).all_answered(&here.netns)?;

            change_address(node, "add")?;
            node.wait_ready(READY_TIMEOUT)?;
            wait_for_ping(&a, &b)?;
            let lines = node.log().matches(&missing_address_message(node)).count();
            ensure!(lines == 1, "{} logs the missing address {lines} times", node.name());
        }
        Ok(())
    });
}

#[test]
fn an_agent_recovers_after_its_address_or_its_device_was_removed() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;

        change_address(n2, "del")?;
        wait_until_missing_address_is_reported(n2)?;
        eventually("n1 declares n2 dead", TIMEOUT, || {
            let alive = n1.status()?.nodes_alive;
            ensure!(alive == 1, "{alive} nodes are alive");
            Ok(())
        })?;
        change_address(n2, "add")?;
        wait_for_ping(&a, &b)?;

        n2.stop()?;
        n2.netns().ip("link delete eth0")?;
        n2.start()?;
        wait_until_missing_address_is_reported(n2)?;
        let switch = lab.switch()?;
        switch.ip(&format!("link add n2 type veth peer name eth0 netns {}", n2.netns()))?;
        switch.ip("link set n2 master br0 up")?;
        n2.netns().ip("link set eth0 up")?;
        change_address(n2, "add")?;
        n2.wait_ready(READY_TIMEOUT)?;
        wait_for_ping(&a, &b)
    });
}

/// Adds (`add`) or deletes (`del`) the node's advertised address.
fn change_address(node: &Node, verb: &str) -> Result<()> {
    let length = if node.addr().is_ipv6() { 64 } else { 24 };
    node.netns().ip(&format!("address {verb} {}/{length} dev eth0", node.addr())).map(drop)
}

/// The agent's message about its missing address.
fn missing_address_message(node: &Node) -> String {
    format!("address {} is on no interface yet", node.addr())
}

fn wait_until_missing_address_is_reported(node: &Node) -> Result<()> {
    wait_until_told(node, &missing_address_message(node))
}
