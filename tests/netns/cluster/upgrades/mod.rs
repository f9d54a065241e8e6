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
use overlay_api::{Backup, EndpointRow, NodeRow};
use overlay_core::cluster::intent::State;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, binaries, command, eventually};
use serde_json::Value;

use crate::services::mesh::{TARGET_PORT, targets, wait_for_backends};
use crate::steps::TIMEOUT;

#[test]
fn a_cluster_of_3b8f79e_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| comes_up_whole(lab, "3b8f79e", 2));
}

#[test]
fn a_cluster_of_98b5dfd_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| comes_up_whole(lab, "98b5dfd", 2));
}

fn comes_up_whole(lab: &Lab, release: &str, level: u8) -> Result<()> {
    let nodes @ [n1, n2, n3, n4] = lab.nodes();
    let external = ExternalNetwork::of(lab)?;
    unpack(lab, release)?;
    let mut containers = Vec::new();
    for (node, name) in [(n2, "db2"), (n4, "db4"), (n1, "old1"), (n2, "web2"), (n3, "old3"), (n4, "web4")] {
        let netns = lab.namespace(name)?;
        symlink(format!("/run/netns/{}", netns.name()), lab.folder().join(node.name()).join(name))?;
        containers.push((EchoServer::start(&netns, name, TARGET_PORT)?, netns));
    }
    nodes.iter().try_for_each(|node| node.start())?;
    nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;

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
    agreed_state(lab, &[n1, n2, n3])?;
    let status = n4.ctl(&["status"])?;
    ensure!(status.contains(&format!("in a cluster of level {level}")), "{status}");
    Ok(())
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

/// Waits until the backups of all these managers have the same state, and returns it.
fn agreed_state(lab: &Lab, managers: &[&Node]) -> Result<State> {
    let file = lab.folder().join("state.json");
    eventually("the managers have the same state", READY_TIMEOUT, || {
        let mut states = Vec::new();
        for manager in managers {
            manager.ctl(&["cluster", "backup", &file.display().to_string()])?;
            states.push(serde_json::from_slice::<Backup>(&fs::read(&file)?)?.state);
            fs::remove_file(&file)?;
        }
        states.dedup();
        ensure!(states.len() == 1, "{states:#?}");
        Ok(serde_json::from_str(&states[0])?)
    })
}
