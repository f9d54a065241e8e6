//! Recovery after managers are lost permanently: from a remaining manager with `--force-new-cluster`, or from a backup.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use overlay_api::NodeRow;
use overlay_api::model::Service;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use super::faults::{accept_manager_traffic, drop_manager_traffic};
use super::{create_network_eventually, form_three_managers_and_a_worker, wait_for_network};
use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_ping};

#[test]
fn the_last_of_three_managers_recovers_the_cluster() {
    Lab::run(Topology::of(4), |lab| {
        let nodes: [&Node; 4] = lab.nodes();
        let [n1, n2, n3, worker] = nodes;
        form_three_managers_and_a_worker(lab)?;
        create_network(n1, "blue", &[], &nodes)?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        let [_, _, on_n3, on_worker] = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&[&on_n3, &on_worker])?;

        n1.kill()?;
        n2.kill()?;
        let token = n3.ctl(&["cluster", "init", "--force-new-cluster", "-q"])?;
        n3.wait_ready(READY_TIMEOUT)?;
        n3.network("blue").context("the recovered cluster lost the network `blue`")?;
        let services: Vec<Service> = n3.ctl_json(&["service", "ls"])?;
        ensure!(services.iter().any(|service| service.name.as_str() == "web"), "{services:?}");
        create_network(n3, "after", &["--allow-overlap"], &[n3, worker])?;
        let [after_n3, after_worker] = attach_each(lab, "after", [n3, worker])?;
        probes.wait_for_traffic()?;

        // The two old managers come back. Until they hear of the recovery, they are a majority of the old cluster.
        for node in [n1, n2] {
            drop_manager_traffic(node, &[n3, worker])?;
            node.start()?;
        }
        create_network_eventually(n1, "old-cluster")?;
        wait_for_network(&[n2], "old-cluster")?;
        create_network_eventually(n3, "undisturbed")?;
        wait_for_network(&[n3, worker], "undisturbed")?;
        probes.wait_for_traffic()?;

        [n1, n2].into_iter().try_for_each(accept_manager_traffic)?;
        for node in [n1, n2] {
            eventually(&format!("{} follows as a worker", node.name()), TIMEOUT * 3, || {
                node.network("undisturbed")?;
                let rows: Vec<NodeRow> = node.ctl_json(&["node", "ls"])?;
                let managers = rows.iter().filter(|row| row.manager.is_some()).map(|row| &row.hostname);
                ensure!(managers.eq([n3.name()]), "{rows:?}");
                Ok(())
            })?;
        }
        expect_no_network(&nodes, "old-cluster")?;
        probes.wait_for_traffic()?;

        for node in [n1, n2] {
            node.ctl(&["cluster", "leave", "--force"])?;
            node.join_cluster(token.trim(), n3)?;
            node.wait_ready(READY_TIMEOUT)?;
            wait_for_network(&[node], "undisturbed")?;
        }
        expect_no_network(&nodes, "old-cluster")?;
        let back = lab.attach(n1, "blue", "back", &[])?;
        wait_for_ping(&back, &on_n3)?;
        wait_for_ping(&on_worker, &back)?;
        wait_for_ping(&after_n3, &after_worker)?;
        let rows: Vec<NodeRow> = n3.ctl_json(&["node", "ls"])?;
        ensure!(rows.len() == 4, "{rows:?}");
        probes.stop_without_loss()
    });
}

#[test]
fn a_backup_restores_a_cluster_that_lost_all_managers() {
    Lab::run(Topology::of(4), |lab| {
        let nodes: [&Node; 4] = lab.nodes();
        let [n1, n2, n3, worker] = nodes;
        form_three_managers_and_a_worker(lab)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [_, _, _, on_worker] = attach_each(lab, "blue", nodes)?;
        let sibling = lab.attach(worker, "blue", "sibling", &[])?;
        wait_for_ping(&on_worker, &sibling)?;
        let probes = ProbeMesh::start(&[&on_worker, &sibling])?;

        let file = lab.folder().join("backup.json");
        let path = path_text(&file)?;
        n2.ctl(&["cluster", "backup", path])?;
        let mode = file.metadata()?.permissions().mode() & 0o777;
        ensure!(mode == 0o600, "the backup file has mode {mode:o}");
        let refusal = n2.ctl_fails(&["cluster", "backup", path])?;
        ensure!(refusal.contains("exists"), "an existing backup file must not be overwritten: {refusal}");

        for node in [n1, n2, n3] {
            node.stop()?;
            let (succeeded, output) = node.run_agent(&["cleanup"])?;
            ensure!(succeeded, "cleanup: {output}");
        }
        n1.start()?;
        expect_invalid_backups_refused(lab, n1, &std::fs::read_to_string(&file)?)?;
        let advertised = n1.addr().to_string();
        n1.ctl(&["cluster", "restore", path, "--advertise-addr", &advertised])?;
        n1.wait_ready(READY_TIMEOUT)?;
        n1.network("blue").context("the restored cluster has no network `blue`")?;
        create_network_eventually(n1, "after")?;
        wait_for_network(&[worker], "after")
            .context("the worker does not follow the restored manager at the same address")?;
        worker.wait_ready(READY_TIMEOUT)?;

        let back = lab.attach(n1, "blue", "back", &[])?;
        wait_for_ping(&back, &on_worker)?;
        wait_for_ping(&sibling, &back)?;
        let token = n1.ctl(&["cluster", "join-token", "-q", "manager"])?;
        for node in [n2, n3] {
            node.start()?;
            node.join_cluster(token.trim(), n1)?;
            node.wait_ready(READY_TIMEOUT)?;
        }
        super::faults::wait_until_healthy(&[n1, n2, n3])?;
        create_network_eventually(n3, "restored")?;
        wait_for_network(&nodes, "restored")?;
        probes.stop_without_loss()
    });
}

fn expect_no_network(nodes: &[&Node], name: &str) -> Result<()> {
    nodes.iter().try_for_each(|node| expect_error(node, &["network", "inspect", name], &["no network"]))
}

/// A damaged backup, one of an unknown format and an empty one are refused, and the node stays outside of any cluster.
fn expect_invalid_backups_refused(lab: &Lab, node: &Node, backup: &str) -> Result<()> {
    let damaged = backup.replacen("blue", "grue", 1);
    let mut other: serde_json::Value = serde_json::from_str(backup)?;
    other["format"] = 99.into();
    let other = other.to_string();
    for (backup, word) in [(damaged.as_str(), "damaged"), (&other, "format 99"), ("{}", "backup")] {
        let file = lab.folder().join("invalid.json");
        std::fs::write(&file, backup)?;
        let advertised = node.addr().to_string();
        expect_error(
            node,
            &["cluster", "restore", path_text(&file)?, "--advertise-addr", &advertised],
            &[word],
        )?;
    }
    ensure!(node.status()?.node.is_none(), "{:?}", node.status()?);
    Ok(())
}

fn path_text(path: &Path) -> Result<&str> {
    path.to_str().context("the path of the lab's folder is not UTF-8")
}
