//! Nodes get new addresses, and keep their ids and endpoints. Clones do not.

use anyhow::{Result, ensure};
use overlay_api::NodeRow;
use overlay_harness::Tunnel;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, ProbeMesh, Topology, eventually};

use crate::cluster::clones::copy_state;
use crate::cluster::snapshots::wait_for_first_finding;
use crate::steps::{
    TIMEOUT, attach_each, create_network, expect_error, pairs, wait_for_ping, wait_until_told,
};

#[test]
fn a_worker_takes_its_new_address_by_itself_and_the_only_manager_by_a_command() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [manager, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        create_network(manager, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;

        renumber(n2, "198.51.100.102")?;
        wait_until_listed(manager, n2, "198.51.100.102")?;
        n3.stop()?;
        renumber(n3, "198.51.100.103")?;
        n3.start()?;
        wait_until_listed(manager, n3, "198.51.100.103")?;
        all_is_well(&nodes, &endpoints)?;

        renumber(manager, "198.51.100.101")?;
        wait_until_told(manager, "overlayctl cluster set-address --advertise-addr 198.51.100.101")?;
        expect_error(manager, &["cluster", "leave"], &["set-address"])?;
        n3.stop()?;
        manager.ctl(&["cluster", "set-address"])?;
        wait_until_listed(n2, manager, "198.51.100.101")?;
        n3.start()?;
        wait_until_listed(n3, manager, "198.51.100.101")?;
        all_is_well(&nodes, &endpoints)
    });
}

#[test]
fn two_workers_swap_addresses_and_doctor_says_what_the_first_one_waits_for() {
    Lab::run(Topology::of(3), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        let nodes @ [manager, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        create_network(manager, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        let [second, third] = [n2, n3].map(|node| node.addr().to_string());
        let swap = |of_n2: &str, of_n3: &str| {
            renumber(n2, of_n2).and_then(|()| renumber(n3, of_n3))?;
            // A DHCP client would announce the addresses.
            manager.netns().ip("neighbour flush all")
        };

        n3.stop()?;
        swap(&third, &second)?;
        [n2, manager].iter().try_for_each(|node| wait_for_first_finding(node, "address_changed"))?;
        n3.start()?;
        wait_until_listed(manager, n2, &third)?;
        wait_until_listed(manager, n3, &second)?;
        all_is_well(&nodes, &endpoints)?;

        manager.ctl(&["cluster", "encryption", "on"])?;
        swap(&second, &third)?;
        wait_until_told(n2, "instead of")?;
        n2.ctl(&["cluster", "set-address", "--advertise-addr", &second])?;
        wait_until_listed(manager, n3, &third)?;
        all_is_well(&nodes, &endpoints)
    });
}

/// With two managers, the change needs the vote of the one that has moved.
#[test]
fn each_of_two_managers_moves_and_then_the_whole_cluster() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, worker] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["node", "promote", "n2"])?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        for (node, address) in [(n2, "198.51.100.102"), (n1, "198.51.100.101")] {
            renumber(node, address)?;
            node.ctl(&["cluster", "set-address", "--advertise-addr", address])?;
            wait_until_listed(worker, node, address)?;
            all_is_well(&nodes, &endpoints)?;
        }

        for (node, address) in [(n1, "203.0.113.1"), (n2, "203.0.113.2"), (worker, "203.0.113.3")] {
            renumber(node, address)?;
        }
        expect_error(
            n1,
            &["cluster", "set-address", "--advertise-addr", "203.0.113.1"],
            &["--force-new-cluster"],
        )?;
        n1.ctl(&["cluster", "init", "--force-new-cluster"])?;
        for node in [n2, worker] {
            node.ctl(&["cluster", "set-address", "--manager", "203.0.113.1"])?;
        }
        all_is_well(&nodes, &endpoints)
    });
}

#[test]
fn a_clone_of_a_manager_stays_silent_whether_its_original_runs_or_not() {
    Lab::run(Topology::of(4), |lab| {
        let [n1, n2, n3, clone] = lab.nodes();
        lab.form_managers_of(&[n1, n2, n3])?;
        create_network(n1, "blue", &[], &[n1, n2, n3])?;
        n3.stop()?;
        copy_state(n3, clone)?;
        clone.start()?;
        wait_until_told(clone, "may be a clone")?;
        expect_error(clone, &["cluster", "init", "--force-new-cluster"], &["clone"])?;
        expect_error(clone, &["network", "create", "green"], &["clone"])?;

        n3.start()?;
        let endpoints = attach_each(lab, "blue", [n1, n2, n3])?;
        let probes = ProbeMesh::start(&endpoints.each_ref())?;
        wait_until_told(clone, "is a clone of")?;
        clone.stop()?;
        let (succeeded, output) = clone.run_agent(&["cleanup"])?;
        ensure!(succeeded, "cleanup: {output}");
        wait_until_listed(n1, n3, &n3.addr().to_string())?;
        all_is_well(&[n1, n2, n3], &endpoints)?;
        probes.stop_without_loss()
    });
}

/// Replaces the node's IPv4 address, as a DHCP client does.
fn renumber(node: &Node, address: &str) -> Result<()> {
    node.netns().ip("-4 address flush dev eth0")?;
    node.netns().ip(&format!("address add {address}/24 dev eth0")).map(drop)
}

fn wait_until_listed(at: &Node, node: &Node, address: &str) -> Result<()> {
    let id = node.status()?.node;
    eventually(&format!("{} lists {} at {address}", at.name(), node.name()), TIMEOUT * 4, || {
        let rows: Vec<NodeRow> = at.ctl_json(&["node", "ls"])?;
        ensure!(rows.iter().any(|row| Some(row.id) == id && row.addr.to_string() == address), "{rows:?}");
        Ok(())
    })
}

fn all_is_well(nodes: &[&Node], endpoints: &[LabEndpoint]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
    pairs(endpoints).try_for_each(|(from, to)| wait_for_ping(from, to))
}
