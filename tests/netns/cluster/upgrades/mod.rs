//! Today's agents start on what earlier releases have stored: see `tests/fixtures/make`.

mod interrupted;
#[cfg(feature = "long")]
mod long;
#[cfg(feature = "long")]
mod mixed;

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Level;
use overlay_api::{Backup, EndpointRow, NodeRow};
use overlay_core::cluster::intent::State;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{
    EchoServer, ExternalNetwork, Lab, Netns, Node, Topology, binaries, command, eventually,
};
use serde_json::Value;

use crate::services::mesh::{TARGET_PORT, targets, wait_for_backends};
use crate::steps::{TIMEOUT, expect_error, wait_for_finding};

#[test]
fn a_cluster_of_3b8f79e_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| comes_up_whole(lab, "3b8f79e", Level::SEVENTH));
}

#[test]
fn a_cluster_of_98b5dfd_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| comes_up_whole(lab, "98b5dfd", Level::SEVENTH));
}

#[test]
fn a_dead_member_of_an_old_release_holds_up_only_changes_and_the_level() {
    Lab::run(Topology::of(4), |lab| {
        let [n1, n2, n3, _] = lab.nodes();
        let (upgraded, external) = ([n1, n2, n3], ExternalNetwork::of(lab)?);
        unpack(lab, "98b5dfd")?;
        let _containers = start_containers(lab)?;
        upgraded.iter().try_for_each(|node| node.start())?;
        upgraded.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        wait_for_backends(&external, &targets(&[n3], 8080), &["web2"])?;
        lab.attach(n3, "back", "new", &[])?;
        wait_for_finding(n2, "agent_too_old", "n4")?;
        expect_error(n1, &["network", "create", "red"], &["n4", "to 0.6.0 first", "node rm --force"])?;
        wait_for_level(&upgraded, Level::BASE)?;

        n1.ctl(&["node", "rm", "--force", "n4"])?;
        wait_for_level(&upgraded, Level::SEVENTH)?;
        n1.ctl(&["network", "create", "red"])?;
        eventually("n3 has the network", TIMEOUT, || n3.network("red").map(drop))
    });
}

#[test]
fn an_old_backup_rises_to_level_7_once_its_other_nodes_are_removed() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        unpack(lab, "98b5dfd")?;
        fs::remove_dir_all(node.state_dir())?;
        node.start()?;
        let backup = lab.folder().join("backup.json").display().to_string();
        node.ctl(&["cluster", "restore", &backup, "--advertise-addr", &node.addr().to_string()])?;
        node.wait_ready(READY_TIMEOUT)?;
        for row in node.node_rows()?.iter().filter(|row| !row.this) {
            node.ctl(&["node", "rm", "--force", &row.id.to_string()])?;
        }
        wait_for_level(&[node], Level::SEVENTH)
    });
}

fn wait_for_level(nodes: &[&Node], level: Level) -> Result<()> {
    nodes.iter().try_for_each(|node| {
        eventually(&format!("{} has level {level}", node.name()), READY_TIMEOUT, || {
            let found = node.status()?.level;
            ensure!(found == Some(level), "{found:?}");
            Ok(())
        })
    })
}

/// Makes the namespaces of a fixture's endpoints, each with a server.
fn start_containers(lab: &Lab) -> Result<Vec<(EchoServer, Netns)>> {
    let mut containers = Vec::new();
    for (node, name) in
        [("n2", "db2"), ("n4", "db4"), ("n1", "old1"), ("n2", "web2"), ("n3", "old3"), ("n4", "web4")]
    {
        let netns = lab.namespace(name)?;
        symlink(format!("/run/netns/{}", netns.name()), lab.folder().join(node).join(name))?;
        containers.push((EchoServer::start(&netns, name, TARGET_PORT)?, netns));
    }
    Ok(containers)
}

/// Starts a fixture's cluster, which must end at `level` without a command that needs it.
fn comes_up_whole(lab: &Lab, release: &str, level: Level) -> Result<()> {
    let nodes @ [n1, n2, n3, n4] = lab.nodes();
    let external = ExternalNetwork::of(lab)?;
    unpack(lab, release)?;
    let containers = start_containers(lab)?;
    nodes.iter().try_for_each(|node| node.start())?;
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
    wait_for_level(&nodes, level)?;

    for node in nodes {
        for kind in ["node", "network", "service", "endpoint"] {
            let old = serde_json::from_slice(&fs::read(lab.folder().join(format!("{kind}.json")))?)?;
            eventually(
                &format!("{} lists each {kind} as {release} did", node.name()),
                READY_TIMEOUT,
                || has_all_of(&node.ctl_json(&[kind, "ls"])?, &old),
            )?;
        }
    }
    let version = command::output(Command::new(binaries::overlayd()?).arg("--version"))?;
    for row in n4.ctl_json::<Vec<NodeRow>>(&["node", "ls"])? {
        ensure!(row.version != "0.1.0" && version.trim() == format!("overlayd {}", row.version), "{row:?}");
    }
    let token = n3.ctl(&["cluster", "join-token", "-q", "worker"])?;
    ensure!(token == fs::read_to_string(lab.folder().join("token"))?, "the join token has changed");

    let rows: Vec<EndpointRow> = n2.ctl_json(&["endpoint", "ls"])?;
    let db4 = rows.iter().find(|row| row.endpoint.name.as_str() == "db4").and_then(|row| row.endpoint.ip4);
    let db4 = db4.context("db4 has no address")?.into();
    eventually("db2 reaches db4", TIMEOUT, || Ping::to(db4).all_answered(&containers[0].1))?;
    wait_for_backends(&external, &targets(&[n3], 8080), &["web2", "web4"])?;
    let former: Vec<Value> = serde_json::from_slice(&fs::read(lab.folder().join("endpoint.json"))?)?;
    let id = former.iter().find(|row| row["name"] == "old1").and_then(|row| row["id"].as_str());
    let id = id.context("the fixture has no endpoint old1")?;
    n2.ctl(&["endpoint", "inspect", id])?;
    n2.ctl(&["service", "drain", "--undo", &format!("web.{id}")])?;
    wait_for_backends(&external, &targets(&[n4], 8080), &["old1", "web2", "web4"])?;

    lab.attach(n3, "back", "new", &[])?;
    agreed_state(lab, &[n1, n2, n3]).map(drop)
}

/// Puts the nodes' state directories and the other files of a fixture into the lab's folder.
fn unpack(lab: &Lab, release: &str) -> Result<()> {
    let archive = binaries::workspace().join(format!("tests/fixtures/{release}.tar.gz"));
    command::output(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(lab.folder())).map(drop)
}

/// Checks that a list has each value of the same list from an earlier release, except for what is not stored.
fn has_all_of(new: &Value, old: &Value) -> Result<()> {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            new.iter().zip(old).try_for_each(|(new, old)| has_all_of(new, old))
        }
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().try_for_each(|(name, old)| match name.as_str() {
                "this" | "local" | "status" | "manager" | "version" | "backends_active" | "findings"
                | "answers" | "holder" => Ok(()),
                "mtu" if fields.contains_key("hostname") => Ok(()),
                "health" if fields.contains_key("weight") => Ok(()),
                // Only the first half of an endpoint's id stays. Clients show that the drains do.
                "drained" => Ok(()),
                "id" if fields.contains_key("mac") => {
                    let half = |id: &Value| id.as_str().and_then(|id| id.get(..16)).into();
                    has_all_of(&half(&new[name]), &half(old))
                }
                _ => has_all_of(&new[name], old).context(name.clone()),
            })
        }
        _ => (new == old).then_some(()).with_context(|| format!("{old} has become {new}")),
    }
}

/// Waits until the backups of all these managers have the same state, and returns it. Their texts may differ, because the last
/// release lacks the fields that are derived from labels.
fn agreed_state(lab: &Lab, managers: &[&Node]) -> Result<State> {
    let file = lab.folder().join("state.json");
    eventually("the managers have the same state", READY_TIMEOUT, || {
        let mut states = Vec::new();
        for manager in managers {
            manager.ctl(&["cluster", "backup", &file.display().to_string()])?;
            let backup: Backup = serde_json::from_slice(&fs::read(&file)?)?;
            states.push(serde_json::from_str::<State>(&backup.state)?);
            fs::remove_file(&file)?;
        }
        states.dedup();
        ensure!(states.len() == 1, "{states:#?}");
        Ok(states.remove(0))
    })
}
