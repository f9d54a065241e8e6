//! After a network partition has ended, all nodes agree on the endpoints and reach each other again.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::{EndpointRow, NodeRow, NodeStatus};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, ProbeMesh, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, pairs, wait_for_endpoints, wait_for_ping};

/// How long a node is disconnected: much longer than it takes to declare a node dead.
const PARTITION_DURATION: Duration = Duration::from_secs(15);

#[test]
fn a_node_recovers_after_it_was_disconnected() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints @ [a, b, _] = &attach_each(lab, "blue", nodes)?;
        let gone = lab.attach(n3, "blue", "gone", &[])?;
        wait_for_ping(&gone, a)?;
        // Traffic between the other two nodes must not be disturbed.
        let others = ProbeMesh::start(&[a, b])?;
        lab.disconnect(n3)?;
        std::thread::sleep(PARTITION_DURATION);
        wait_for_endpoints(&[n1, n2], &["blue/n1", "blue/n2"])?;
        n3.ctl(&["endpoint", "detach", "gone"])?;
        n1.ctl(&["network", "create", "green"])?;
        lab.reconnect(n3)?;
        wait_until_converged(&nodes, &["blue/n1", "blue/n2", "blue/n3"], endpoints)?;
        eventually("the reconnected node knows the network that was created meanwhile", TIMEOUT, || {
            n3.network("green")
        })?;
        others.stop_without_loss()
    });
}

#[test]
fn both_sides_of_a_partition_keep_working_and_agree_afterwards() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let first = attach_each(lab, "blue", nodes)?;

        // First, the manager is on the side of two nodes. In the second partition, it is alone.
        partition(lab, n3, &[n1, n2])?;
        let left =
            [lab.attach(n1, "blue", "left", &["--ip", "10.77.0.50"])?, lab.attach(n2, "blue", "left2", &[])?];
        wait_for_ping(&left[0], &left[1])?;
        let right = lab.attach(n3, "blue", "right", &[])?;
        wait_for_ping(&right, &first[2])?;
        // n3 cannot use an address of the other side, because only the manager could grant it.
        let other = lab.namespace("other")?;
        let arguments =
            ["--netns", other.name(), "--network", "blue", "--name", "twice", "--ip", "10.77.0.50"];
        let refusal = n3.ctl_fails(&[&["endpoint", "attach"][..], &arguments].concat())?;
        ensure!(refusal.contains("manager") && refusal.contains("hint:"), "{refusal}");
        n3.ctl(&["endpoint", "detach", "n3"])?;
        end_partition(lab, n3)?;
        let all = [&first[0], &first[1], &left[0], &left[1], &right].map(LabEndpoint::clone);
        wait_until_converged(&nodes, &["blue/left", "blue/left2", "blue/n1", "blue/n2", "blue/right"], &all)?;
        let refusal = n3.ctl_fails(&[&["endpoint", "attach"][..], &arguments].concat())?;
        ensure!(refusal.contains("10.77.0.50"), "{refusal}");

        partition(lab, n1, &[n2, n3])?;
        let alone = lab.attach(n1, "blue", "alone", &[])?;
        let together = lab.attach(n3, "blue", "together", &[])?;
        wait_for_ping(&together, &first[1])?;
        n2.ctl(&["endpoint", "detach", "left2"])?;
        n1.ctl(&["endpoint", "detach", "left"])?;
        end_partition(lab, n1)?;
        let all = [&first[0], &first[1], &right, &alone, &together].map(LabEndpoint::clone);
        wait_until_converged(
            &nodes,
            &["blue/alone", "blue/n1", "blue/n2", "blue/right", "blue/together"],
            &all,
        )
    });
}

/// Moves a node's port out of the switch's bridge, which leaves the node's own link up. Then waits until each side has
/// declared the other one dead.
fn partition(lab: &Lab, one: &Node, others: &[&Node]) -> Result<()> {
    lab.switch()?.ip(&format!("link set {} nomaster", one.name()))?;
    for node in others {
        wait_for_alive_nodes(node, others.len())?;
    }
    wait_for_alive_nodes(one, 1)
}

fn end_partition(lab: &Lab, one: &Node) -> Result<()> {
    lab.switch()?.ip(&format!("link set {} master br0", one.name())).map(drop)
}

fn wait_for_alive_nodes(at: &Node, count: usize) -> Result<()> {
    eventually(&format!("{} lists {count} nodes as alive", at.name()), TIMEOUT * 2, || {
        let rows: Vec<NodeRow> = at.ctl_json(&["node", "ls"])?;
        let alive = rows.iter().filter(|row| row.status == NodeStatus::Ready).count();
        ensure!(alive == count, "{rows:?}");
        Ok(())
    })
}

/// Waits until every node is Ready and lists exactly these endpoints, and all endpoints reach each other. No address
/// may be used twice.
fn wait_until_converged(nodes: &[&Node; 3], names: &[&str], endpoints: &[LabEndpoint]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
    wait_for_endpoints(nodes, names)?;
    for node in nodes {
        let rows: Vec<EndpointRow> = node.ctl_json(&["endpoint", "ls"])?;
        let addresses: BTreeSet<_> = rows.iter().flat_map(|row| row.endpoint.addresses()).collect();
        let macs: BTreeSet<_> = rows.iter().map(|row| row.endpoint.mac).collect();
        ensure!(
            addresses.len() == 2 * rows.len() && macs.len() == rows.len(),
            "an address is used twice: {rows:#?}"
        );
    }
    pairs(endpoints).try_for_each(|(from, to)| wait_for_ping(from, to))
}
