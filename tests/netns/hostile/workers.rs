//! What the operator and the managers keep from a worker.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_core::diagnosis::events::Filter;
use overlay_harness::{Lab, Node, Topology, eventually};
use overlayd_cluster::identity::Identity;
use overlayd_cluster::store::{Key, Store};
use serde_json::json;

use super::attacker::MANAGER_PORT;
use super::limits::new_attacker;
use crate::steps::{TIMEOUT, authority, create_network, expect_error};

#[test]
fn a_worker_gets_no_secrets_and_publishes_only_the_allowed_ports() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, worker] = lab.nodes();
        let token = lab.form_cluster_of(&nodes)?;
        create_network(manager, "blue", &[], &nodes)?;
        let allow = |ports| manager.ctl(&["cluster", "update", "--worker-ports", ports]);
        let create = |name, ports| ["service", "create", name, "--network", "blue", "--publish", ports];

        allow("all")?;
        expect_error(manager, &["cluster", "update", "--worker-ports", "80,,90"], &["hint"])?;
        allow("8000-8099,80")?;
        eventually("the worker shows the limit", TIMEOUT, || {
            let status = worker.ctl(&["status"])?;
            ensure!(status.contains("may publish these ports: 80,8000-8099"), "{status}");
            Ok(())
        })?;
        expect_error(worker, &create("mail", "2525:25"), &["2525", "80,8000-8099", "--worker-ports"])?;
        expect_error(worker, &["cluster", "update", "--worker-ports", "all"], &["manager"])?;
        worker.ctl(&create("web", "8080:80"))?;
        manager.ctl(&create("mail", "2525:25"))?;
        allow("all")?;
        worker.ctl(&create("db", "5432:5432"))?;

        expect_error(worker, &["cluster", "join-token", "worker"], &["manager"])?;
        let ca_key = authority(lab, manager)?.keys().key.0.clone();
        for secret in [token.rsplit('-').next(), ca_key.lines().nth(2)] {
            let secret = secret.context("no secret")?;
            ensure!(
                has_on_disk(manager, secret)? && !has_on_disk(worker, secret)?,
                "only managers store secrets"
            );
        }
        let answer = ask_for_packets(worker, manager)?;
        ensure!(answer.contains("may not read the packets of other nodes"), "{answer}");
        Ok(())
    });
}

/// Asks with the worker's certificate for what `monitor` shows. Its own agent would not try that.
fn ask_for_packets(worker: &Node, other: &Node) -> Result<String> {
    worker.stop()?;
    let identity: Identity = Store::open(&worker.state_dir())?.get(Key::Identity)?.context("no identity")?;
    let client = new_attacker(worker, SocketAddr::new(other.addr(), MANAGER_PORT))?;
    let mut stream = client.tls(&identity.client_config()?)?;
    let body = overlay_core::cluster::codec::encode(&json!({ "session": 1, "filter": Filter::default() }))?;
    let head = format!(
        "POST /v1/events HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat())?;
    let mut answer = Vec::new();
    // The server may close the connection without ending TLS.
    drop(stream.read_to_end(&mut answer));
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Whether a file of the node's state contains this text.
fn has_on_disk(node: &Node, text: &str) -> Result<bool> {
    for entry in std::fs::read_dir(node.state_dir())? {
        let path = entry?.path();
        if path.is_file() && String::from_utf8_lossy(&std::fs::read(path)?).contains(text) {
            return Ok(true);
        }
    }
    Ok(false)
}
