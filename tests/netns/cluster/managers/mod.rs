//! Clusters with several managers: any one of three managers may fail, and no change that was confirmed is lost.

mod clients;
mod closed_port;
mod disk;
mod faults;
mod history;
mod linearizability;
#[cfg(feature = "long")]
mod long_clocks;
mod majority;
#[cfg(feature = "long")]
mod outdated_replica;
mod recovery;
mod role_changes;
mod rotation;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

fn promote(leader: &Node, others: &[&Node]) -> Result<()> {
    let names: Vec<&str> = others.iter().map(|node| node.name()).collect();
    leader.ctl(&[&["node", "promote"][..], &names].concat()).map(drop)
}

/// Makes all nodes managers that vote. The first one leads.
fn form_voters(lab: &Lab) -> Result<()> {
    let nodes: Vec<&Node> = lab.all_nodes().iter().collect();
    lab.form_cluster()?;
    promote(nodes[0], &nodes[1..])?;
    faults::wait_until_healthy(&nodes)
}

/// Makes the first four nodes a cluster. The first three are managers, the fourth is a worker.
fn form_three_managers_and_a_worker(lab: &Lab) -> Result<()> {
    let [n1, n2, n3, worker] = lab.all_nodes().first_chunk().context("four nodes")?;
    lab.form_cluster_of(&[n1, n2, n3, worker])?;
    promote(n1, &[n2, n3])?;
    faults::wait_until_healthy(&[n1, n2, n3])
}

/// Creates a network, and retries until the managers have elected a leader.
fn create_network_eventually(at: &Node, name: &str) -> Result<()> {
    // An attempt takes seconds while no majority of the managers answers.
    eventually(&format!("{} creates the network {name}", at.name()), TIMEOUT * 3, || {
        if at.network(name).is_ok() {
            return Ok(());
        }
        at.ctl(&["network", "create", name]).map(drop)
    })
}

/// Waits until each of these nodes knows the network.
fn wait_for_network(nodes: &[&Node], name: &str) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} knows the network {name}", node.name()), TIMEOUT, || {
            node.network(name).map(drop)
        })?;
    }
    Ok(())
}

/// Makes all three nodes managers of one cluster, and attaches an endpoint on each.
fn three_managers_with_endpoints(lab: &Lab, nodes: [&Node; 3]) -> Result<[LabEndpoint; 3]> {
    let [n1, n2, n3] = nodes;
    lab.form_cluster()?;
    promote(n1, &[n2, n3])?;
    create_network(n1, "blue", &[], &nodes)?;
    attach_each(lab, "blue", nodes)
}

#[test]
fn commands_succeed_without_the_old_leader_which_catches_up_after_its_restart() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let [on_n1, on_n2, on_n3] = three_managers_with_endpoints(lab, nodes)?;

        n1.kill()?;
        create_network_eventually(n2, "without-n1")?;
        create_network_eventually(n3, "without-n1-again")?;
        wait_for_ping(&on_n1, &on_n2)?;
        wait_for_ping(&on_n2, &on_n3)?;

        n1.start()?;
        wait_for_network(&[n1], "without-n1-again")?;
        n1.ctl(&["network", "create", "with-n1"])?;
        wait_for_network(&nodes, "with-n1")
    });
}

#[test]
fn without_a_majority_of_managers_commands_fail_and_traffic_continues() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let [on_n1, on_n2, on_n3] = three_managers_with_endpoints(lab, nodes)?;

        // The agents keep running: if they were killed, the others would declare their nodes dead and withdraw the
        // endpoints.
        faults::drop_manager_traffic(n1, &[n2, n3])?;
        faults::drop_manager_traffic(n2, &[n1, n3])?;
        faults::drop_manager_traffic(n3, &[n1, n2])?;
        let refusal = eventually("a command fails because no majority answers", TIMEOUT * 2, || {
            let refusal = n1.ctl_fails(&["network", "create", "lost"])?;
            ensure!(refusal.contains("no majority"), "the error is: {refusal}");
            Ok(refusal)
        })?;
        for word in ["n2", "n3", "hint:"] {
            ensure!(refusal.contains(word), "the error is: {refusal}");
        }
        let waiting_for = eventually("status names the managers", TIMEOUT * 2, || {
            n1.status()?
                .waiting_for
                .into_iter()
                .find(|line| line.contains("no majority"))
                .context("it does not")
        })?;
        for said in [refusal, waiting_for] {
            ensure!(!said.contains("--force-new-cluster"), "all managers are alive: {said}");
        }
        n1.network("blue").context("the node does not show a network that it knows")?;
        wait_for_ping(&on_n1, &on_n2)?;
        wait_for_ping(&on_n2, &on_n3)?;

        nodes.iter().try_for_each(|node| faults::accept_manager_traffic(node))?;
        create_network_eventually(n1, "found")?;
        wait_for_network(&nodes, "found")
    });
}

/// While a manager is disconnected, a network is replaced by another one of the same name. A command at the reconnected
/// manager must apply to the new network, not to the one in the manager's old state.
#[test]
fn a_reconnected_manager_resolves_a_name_to_the_current_network() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        promote(n1, &[n2, n3])?;
        n1.ctl(&["network", "create", "again"])?;
        wait_for_network(&nodes, "again")?;

        lab.disconnect(n3)?;
        n1.ctl(&["network", "rm", "again"])?;
        n1.ctl(&["network", "create", "again"])?;
        lab.reconnect(n3)?;
        // Until the manager reaches the others again, the command fails for other reasons. These attempts do not count.
        let stderr = eventually("the command succeeds or does not find the network", TIMEOUT * 2, || {
            let output = n3.ctl_output(&["network", "rm", "again"])?;
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            ensure!(output.status.success() || stderr.contains("no network"), "overlayctl prints: {stderr}");
            Ok(stderr)
        })?;
        ensure!(stderr.is_empty(), "overlayctl prints: {stderr}");
        n2.ctl(&["network", "create", "again"]).map(drop)
    });
}
