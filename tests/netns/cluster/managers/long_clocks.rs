//! Hosts that boot with a wrong clock, and clusters that were off until their certificates expired.

use anyhow::{Result, ensure};
use overlay_api::NodeDetail;
use overlay_api::model::NodeId;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, ProbeMesh, Topology, eventually};

use super::{create_network_eventually, form_three_managers_and_a_worker, wait_for_network};
use crate::cluster::long_fake_clock::FakeClock;
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_ping};

const DAY: i32 = 24 * 60 * 60;

fn renewals(node: &Node) -> usize {
    node.log().matches("renewed the certificate").count()
}

/// Restarts the agents with their clock off by `days`, and waits until each has a certificate by that clock.
fn boot_with(clock: &FakeClock, days: i32, nodes: &[&Node]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.stop())?;
    let before: Vec<_> = nodes.iter().map(|node| renewals(node)).collect();
    clock.set(days * DAY)?;
    nodes.iter().try_for_each(|node| node.start())?;
    for (node, before) in nodes.iter().zip(before) {
        eventually(&format!("{} renews its certificate", node.name()), TIMEOUT * 3, || {
            ensure!(renewals(node) > before, "it has not");
            Ok(())
        })?;
    }
    Ok(())
}

/// A change at `manager` reaches all nodes, and the doctor finds nothing.
fn expect_working(manager: &Node, nodes: &[&Node], network: &str) -> Result<()> {
    create_network_eventually(manager, network)?;
    for node in nodes {
        node.wait_ready(READY_TIMEOUT)?;
    }
    wait_for_network(nodes, network)?;
    expect_quiet(manager)
}

/// Returns the worker's id, and checks that it has its label.
fn record(at: &Node, worker: &Node) -> Result<NodeId> {
    let [NodeDetail { row, labels, .. }] =
        serde_json::from_str::<[_; 1]>(&at.ctl(&["node", "inspect", worker.name()])?)?;
    ensure!(labels.get("zone").is_some_and(|zone| zone == "dmz"), "{labels:?}");
    Ok(row.id)
}

/// Labels the worker, and gives it and `other` a container each.
fn furnish(lab: &Lab, other: &Node, worker: &Node) -> Result<[LabEndpoint; 2]> {
    other.ctl(&["node", "update", "--label-add", "zone=dmz", worker.name()])?;
    create_network(other, "blue", &[], &[other, worker])?;
    let endpoints = attach_each(lab, "blue", [other, worker])?;
    wait_for_ping(&endpoints[0], &endpoints[1])?;
    Ok(endpoints)
}

#[test]
fn the_only_manager_recovers_after_its_clock_is_corrected() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, worker] = lab.nodes();
        let clock = FakeClock::install(lab, &[manager])?;
        lab.form_cluster()?;
        let [one, other] = furnish(lab, manager, worker)?;
        let probes = ProbeMesh::start(&[&one, &other])?;
        for (days, restarts) in [(65, false), (365, true), (-365, false)] {
            boot_with(&clock, days, &[manager])?;
            if restarts {
                expect_error(
                    worker,
                    &["network", "create", "never"],
                    &["is not valid yet", "check the clocks"],
                )?;
                manager.stop()?;
            }
            clock.set(0)?;
            if restarts {
                manager.start()?;
            }
            expect_working(manager, &nodes, &format!("after{days}"))?;
        }
        probes.stop_without_loss()
    });
}

#[test]
fn one_of_three_managers_recovers_after_its_clock_is_corrected() {
    Lab::run(Topology::of(4), |lab| {
        let nodes @ [n1, _, _, _] = lab.nodes();
        let clock = FakeClock::install(lab, &[n1])?;
        form_three_managers_and_a_worker(lab)?;
        for days in [65, 365, -365] {
            boot_with(&clock, days, &[n1])?;
            clock.set(0)?;
            expect_working(n1, &nodes, &format!("after{days}"))?;
        }
        Ok(())
    });
}

#[test]
fn a_worker_recovers_from_its_own_wrong_clock_and_from_one_that_it_shares() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, worker] = lab.nodes();
        let shared = FakeClock::install(lab, &nodes)?;
        lab.form_cluster()?;
        let [one, other] = furnish(lab, manager, worker)?;
        let before = record(manager, worker)?;
        let probes = ProbeMesh::start(&[&one, &other])?;
        for days in [65, 365] {
            boot_with(&shared, days, &nodes)?;
            shared.set(0)?;
            expect_working(manager, &nodes, &format!("shared{days}"))?;
        }
        let own = FakeClock::install(lab, &[worker])?;
        boot_with(&own, 65, &[worker])?;
        own.set(365 * DAY)?;
        expect_error(worker, &["network", "create", "never"], &["has expired", "check the clocks"])?;
        own.set(0)?;
        expect_working(manager, &nodes, "own")?;
        ensure!(record(manager, worker)? == before, "the worker is another node");
        probes.stop_without_loss()
    });
}

#[test]
fn a_cluster_that_was_off_for_a_year_continues_without_its_removed_node() {
    Lab::run(Topology::of(5), |lab| {
        let [n1, n2, n3, worker, removed] = lab.nodes();
        let members = [n1, n2, n3, worker];
        let clock = FakeClock::install(lab, &[n1, n2, n3, worker, removed])?;
        form_three_managers_and_a_worker(lab)?;
        removed.start()?;
        removed.join_cluster(n1.ctl(&["cluster", "join-token", "-q", "worker"])?.trim(), n1)?;
        removed.stop()?;
        n1.ctl(&["node", "rm", "--force", removed.name()])?;
        let [one, other] = furnish(lab, n1, worker)?;
        let before = record(n1, worker)?;

        boot_with(&clock, 365, &members)?;
        expect_working(n1, &members, "after")?;
        ensure!(record(n1, worker)? == before, "the worker is another node");
        wait_for_ping(&one, &other)?;
        removed.start()?;
        eventually("the removed node says why it is out", TIMEOUT * 2, || {
            let status = removed.ctl(&["status"])?;
            ensure!(
                status.contains("does not list this node") && status.contains("cluster leave"),
                "{status}"
            );
            Ok(())
        })
    });
}

#[test]
fn the_last_manager_recovers_a_cluster_whose_certificates_have_expired() {
    Lab::run(Topology::of(4), |lab| {
        let nodes @ [n1, n2, n3, worker] = lab.nodes();
        let clock = FakeClock::install(lab, &nodes)?;
        form_three_managers_and_a_worker(lab)?;
        let [one, other] = furnish(lab, n1, worker)?;
        let before = record(n1, worker)?;
        [n2, n3].iter().try_for_each(|node| node.kill())?;
        boot_with(&clock, 365, &[n1])?;

        let output = n1.ctl_output(&["cluster", "init", "--force-new-cluster"])?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.success() && !text.contains("another CA") && !text.contains(worker.name()),
            "{text}"
        );
        n1.ctl(&["node", "rm", "--force", n2.name(), n3.name()])?;
        expect_working(n1, &[n1, worker], "after")?;
        ensure!(record(n1, worker)? == before, "the worker is another node");
        wait_for_ping(&one, &other)
    });
}

#[test]
fn workers_whose_certificates_have_expired_follow_a_backup_to_a_new_host() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [lost, worker, new] = lab.nodes();
        let clock = FakeClock::install(lab, &nodes)?;
        lab.form_cluster_of(&[lost, worker])?;
        let _endpoints = furnish(lab, lost, worker)?;
        let before = record(lost, worker)?;
        let backup = lab.folder().join("backup.json").display().to_string();
        lost.ctl(&["cluster", "backup", &backup])?;
        create_network(lost, "since", &["--allow-overlap"], &[worker])?;
        let kept = lab.attach(worker, "since", "kept", &[])?;
        lost.kill()?;
        clock.set(365 * DAY)?;

        new.start()?;
        new.ctl(&["cluster", "restore", &backup, "--advertise-addr", &new.addr().to_string()])?;
        new.ctl(&["node", "rm", "--force", lost.name()])?;
        expect_working(new, &[new, worker], "after")?;
        ensure!(record(new, worker)? == before, "the worker is another node");
        wait_for_ping(&lab.attach(new, "since", "fresh", &[])?, &kept)
    });
}
