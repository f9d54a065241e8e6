//! Nodes join, die and return. The other nodes always list exactly the endpoints that still exist.

use anyhow::ensure;
use overlay_api::NodeStatus;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology};

use crate::steps::{attach_each, create_network, wait_for_endpoints, wait_for_node_status, wait_for_ping};

#[test]
fn the_endpoints_of_a_dead_node_are_withdrawn_until_it_returns() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [on_n1, _, on_n3] = attach_each(lab, "blue", nodes)?;

        n3.kill()?;
        lab.disconnect(n3)?;
        wait_for_endpoints(&[n1, n2], &["blue/n1", "blue/n2"])?;
        wait_for_node_status(n1, n3, NodeStatus::Down)?;

        lab.reconnect(n3)?;
        n3.start()?;
        n3.wait_ready(READY_TIMEOUT)?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2", "blue/n3"])?;
        wait_for_node_status(n1, n3, NodeStatus::Ready)?;
        wait_for_ping(&on_n1, &on_n3)
    });
}

/// An endpoint that was detached while its node was disconnected is removed on all nodes once the node is connected
/// again.
#[test]
fn endpoints_detached_on_a_disconnected_node_are_removed_when_it_returns() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, _, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [on_n1, _, on_n3] = attach_each(lab, "blue", nodes)?;
        for name in ["silent", "restarted"] {
            lab.attach(n3, "blue", name, &[])?;
        }
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2", "blue/n3", "blue/restarted", "blue/silent"])?;

        // First without a restart of the agent.
        lab.disconnect(n3)?;
        n3.ctl(&["endpoint", "detach", "blue/silent"])?;
        lab.reconnect(n3)?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2", "blue/n3", "blue/restarted"])?;

        // Then with a restart.
        lab.disconnect(n3)?;
        n3.ctl(&["endpoint", "detach", "blue/restarted"])?;
        n3.kill()?;
        lab.reconnect(n3)?;
        n3.start()?;
        n3.wait_ready(READY_TIMEOUT)?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2", "blue/n3"])?;
        wait_for_ping(&on_n1, &on_n3)
    });
}

/// A node is Ready only when it knows the state of the whole cluster, so the checks after `wait_ready` do not wait.
#[test]
fn a_new_node_knows_all_networks_and_endpoints_once_it_is_ready() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, late] = lab.nodes();
        let token = lab.form_cluster_of(&[n1, n2])?;
        create_network(n1, "blue", &["--allow-overlap"], &[n1, n2])?;
        create_network(n1, "green", &["--allow-overlap"], &[n1, n2])?;
        let [on_n1, _] = attach_each(lab, "blue", [n1, n2])?;
        attach_each(lab, "green", [n1, n2])?;

        late.start()?;
        late.join_cluster(&token, n1)?;
        late.wait_ready(READY_TIMEOUT)?;
        let listed = late.endpoints()?;
        ensure!(listed == ["blue/n1", "blue/n2", "green/n1", "green/n2"], "once Ready, it lists {listed:?}");
        ensure!(late.status()?.networks == 2, "once Ready, it has {:?}", late.status()?);
        let on_late = lab.attach(late, "blue", "late", &[])?;
        wait_for_ping(&on_late, &on_n1)?;
        wait_for_ping(&on_n1, &on_late)
    });
}
