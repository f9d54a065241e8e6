//! The managers go back to an older state, and no running container notices.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::Service;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_ping};

#[test]
fn a_new_host_restores_a_backup_and_recovers_what_came_later() {
    Lab::run(Topology::of(5), |lab| {
        let [lost, n2, n3, joined, new] = lab.nodes();
        let token = lab.form_cluster_of(&[lost, n2, n3])?;
        lost.ctl(&["network", "create", "gone"])?;
        let backup = make_backup(lab, lost)?;
        lost.ctl(&["network", "rm", "gone"])?;
        joined.start()?;
        joined.join_cluster(&token, lost)?;
        create_network(lost, "blue", &[], &[n2, n3, joined])?;
        lost.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8080:80"])?;
        lost.ctl(&["cluster", "key", "rotate"])?;
        let endpoints = attach_each(lab, "blue", [n2, n3, joined])?;
        let (services, probes) = (services(n2)?, ProbeMesh::start(&endpoints.each_ref())?);

        lost.kill()?;
        new.start()?;
        let output =
            new.ctl(&["cluster", "restore", &backup, "--advertise-addr", &new.addr().to_string()])?;
        expect_all(&output, &["network blue", "service web", "node n4", "network gone", "what only n1"])?;
        new.ctl(&["node", "rm", "--force", "n1"])?;
        create_network(new, "after", &["--allow-overlap"], &[n2, n3, joined])?;
        [new, n2, n3, joined].iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        ensure!(self::services(new)? == services && new.status()?.unrecovered.is_empty());
        wait_for_ping(&lab.attach(new, "blue", "new", &[])?, &endpoints[2])?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_manager_whose_log_is_lost_restores_a_backup_and_keeps_its_endpoints() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, _] = lab.nodes();
        lab.form_managers()?;
        let backup = make_backup(lab, n1)?;
        expect_error(n1, &["cluster", "restore", &backup], &["already in a cluster"])?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        let (id, probes) = (n2.status()?.node, ProbeMesh::start(&endpoints.each_ref())?);

        for node in nodes {
            node.stop()?;
            std::fs::remove_file(node.state_dir().join("raft.redb"))?;
            node.start()?;
        }
        let output = n2.ctl(&["cluster", "restore", &backup])?;
        ensure!(output.contains("network blue") && !output.contains("Not recovered"), "{output}");
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        n2.ctl(&["node", "promote", "n1", "n3"])?;
        create_network(n2, "after", &["--allow-overlap"], &nodes)?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        ensure!(n2.status()?.node == id);
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_worker_that_was_away_keeps_its_endpoints_and_brings_its_networks_back() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, worker] = lab.nodes();
        lab.form_cluster()?;
        let backup = make_backup(lab, manager)?;
        create_network(manager, "blue", &[], &nodes)?;
        manager.ctl(&["service", "create", "web", "--network", "blue"])?;
        manager.ctl(&["network", "create", "taken"])?;
        let mut endpoints = Vec::new();
        for (network, name) in [("blue", "a"), ("blue", "b"), ("taken", "c"), ("taken", "d")] {
            endpoints.push(lab.attach(worker, network, name, &[])?);
        }
        let probes = ProbeMesh::start(&[&endpoints[0], &endpoints[1]])?;

        worker.stop()?;
        manager.ctl(&["cluster", "leave", "--force"])?;
        let address = manager.addr().to_string();
        expect_all(
            &manager.ctl(&["cluster", "restore", &backup, "--advertise-addr", &address])?,
            &["only n2"],
        )?;
        expect_all(&manager.ctl(&["status"])?, &["Not recovered", "only n2"])?;
        eventually("a new network takes a name", TIMEOUT, || {
            manager.ctl(&["network", "create", "taken", "--subnet", "10.99.0.0/24"])
        })?;
        worker.start()?;
        eventually("the manager has what the worker has kept", TIMEOUT * 2, || {
            ensure!(services(manager)?.len() == 1 && manager.status()?.unrecovered.is_empty());
            Ok(())
        })?;
        wait_for_ping(&lab.attach(manager, "blue", "new", &[])?, &endpoints[0])?;

        worker.stop()?;
        worker.start()?;
        expect_all(&worker.ctl(&["status"])?, &["Not recovered", "the network taken"])?;
        overlay_harness::traffic::Ping::to(endpoints[3].ip4()).all_answered(&endpoints[2].netns)?;
        worker.ctl(&["endpoint", "detach", "c", "d"])?;
        eventually("the worker forgets the network", TIMEOUT, || {
            ensure!(worker.status()?.unrecovered.is_empty());
            Ok(())
        })?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_manager_that_lagged_recovers_from_the_workers() {
    Lab::run(Topology::of(5), |lab| {
        let [n1, n2, lagging, a, b] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["node", "promote", "n2", "n3"])?;
        eventually("the last manager has the log", TIMEOUT * 2, || {
            ensure!(lagging.status()?.manager_role.is_some_and(|role| role.leader.is_some()));
            Ok(())
        })?;
        lagging.stop()?;
        create_network(n1, "blue", &[], &[a, b])?;
        let endpoints = attach_each(lab, "blue", [a, b])?;
        let probes = ProbeMesh::start(&endpoints.each_ref())?;

        [n1, n2].iter().try_for_each(|node| node.kill())?;
        lagging.start()?;
        expect_all(&lagging.ctl(&["cluster", "init", "--force-new-cluster"])?, &["network blue"])?;
        [n1, n2].iter().try_for_each(|node| node.start())?;
        create_network(lagging, "after", &["--allow-overlap"], &[a, b, n1, n2])?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_backup_from_before_a_rotation_of_the_ca_is_named_as_such_and_harms_nobody() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [manager, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        let backup = make_backup(lab, manager)?;
        create_network(manager, "blue", &[], &nodes)?;
        manager.ctl(&["cluster", "ca", "rotate"])?;
        let endpoints = attach_each(lab, "blue", [n2, n3])?;
        let probes = ProbeMesh::start(&endpoints.each_ref())?;

        manager.kill()?;
        overlay_harness::command::output(Command::new("rm").arg("-r").arg(manager.state_dir()))?;
        manager.start()?;
        expect_error(n2, &["cluster", "restore", &backup], &["CA was rotated"])?;
        let address = manager.addr().to_string();
        let output = manager.ctl(&["cluster", "restore", &backup, "--advertise-addr", &address])?;
        expect_all(&output, &["only n2", "only n3", "another CA"])?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_project_that_is_newer_than_the_backup_keeps_its_spare_and_the_guard_of_its_data() {
    Lab::run(Topology::of(3), |lab| {
        let [manager, _, n3] = lab.nodes();
        lab.form_cluster()?;
        let backup = make_backup(lab, manager)?;
        let footprint = r#"overlay.compose.shop={"services":["db"],"data":{"db":["shop_data"]}}"#;
        let spare = r#"overlay.spare.shop.web={"homes":{}}"#;
        for (node, label) in [("n1", footprint), ("n2", footprint), ("n3", spare)] {
            manager.ctl(&["node", "update", node, "--label-add", label])?;
        }
        create_network(manager, "blue", &[], &lab.nodes::<3>())?;

        manager.kill()?;
        std::fs::remove_dir_all(manager.state_dir())?;
        manager.start()?;
        let output =
            manager.ctl(&["cluster", "restore", &backup, "--advertise-addr", &manager.addr().to_string()])?;
        expect_all(&output, &["changes of project shop", "project shop had on the former node n1"])?;
        n3.wait_ready(READY_TIMEOUT)?;
        expect_all(&manager.ctl(&["node", "inspect", "n3", "-o", "json"])?, &["overlay.spare.shop.web"])?;
        expect_error(manager, &["node", "rm", "n2"], &["shop/db"])
    });
}

fn make_backup(lab: &Lab, manager: &Node) -> Result<String> {
    let file = lab.folder().join("backup.json").display().to_string();
    manager.ctl(&["cluster", "backup", &file])?;
    Ok(file)
}

fn services(node: &Node) -> Result<Vec<Service>> {
    node.ctl_json(&["service", "ls"])
}

fn expect_all(output: &str, texts: &[&str]) -> Result<()> {
    ensure!(texts.iter().all(|text| output.contains(text)), "one of {texts:?} is not in:\n{output}");
    Ok(())
}
