//! Client IP affinity: all connections of a client go to the same backend.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::ServiceRow;
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::{ExternalNetwork, Lab, Node, eventually};

use super::{CONVERSATIONS, Hook, TARGET_PORT, attach_backend, cluster_with_client};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

#[cfg(feature = "long")]
#[test]
fn client_ip_affinity_keeps_a_client_on_one_backend_in_tc() {
    client_ip_affinity_keeps_a_client_on_one_backend(Hook::Tc);
}

#[test]
fn client_ip_affinity_keeps_a_client_on_one_backend_in_xdp() {
    client_ip_affinity_keeps_a_client_on_one_backend(Hook::Xdp);
}

/// All nodes send the client to the same backend. When this backend is drained, the client moves to another one, and
/// stays there after the drain is undone, although the Maglev table selects the first backend again.
fn client_ip_affinity_keeps_a_client_on_one_backend(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        let create = ["service", "create", "web", "--network", "blue", "--affinity", "client-ip:600"];
        n1.ctl(&[&create[..], &["--publish", &format!("{PORT}:{TARGET_PORT}")]].concat())?;
        let _backends = [
            attach_backend(lab, n1, "web", "a", "1")?,
            attach_backend(lab, n2, "web", "b", "1")?,
            attach_backend(lab, n2, "web", "c", "1")?,
        ];
        // A node that has sent the client to the only backend it knew would keep doing so.
        for node in nodes {
            eventually(&format!("{} knows three healthy backends", node.name()), TIMEOUT, || {
                let rows: Vec<ServiceRow> = node.ctl_json(&["service", "ls"])?;
                ensure!(rows.iter().all(|row| row.backends_active == 3), "{rows:?}");
                Ok(())
            })?;
        }
        for ipv6 in [false, true] {
            let targets = nodes.map(|node| SocketAddr::new(node.address(ipv6), PORT));
            let first = eventually("all nodes send the client to one backend", TIMEOUT, || {
                only_backend(&external, &targets)
            })?;
            n1.ctl(&["service", "drain", &format!("web.{first}"), "--wait"])?;
            let second = only_backend(&external, &targets)?;
            ensure!(second != first, "the drained backend {first} gets new connections");
            n1.ctl(&["service", "drain", &format!("web.{first}"), "--undo", "--wait"])?;
            let third = only_backend(&external, &targets)?;
            ensure!(third == second, "the client moved from {second} to {third}");
        }
        hook.verify_on(n3)
    });
}

/// The only backend that the client reaches through any of these targets. The check uses TCP, because a UDP datagram
/// may have the source port of an earlier flow, and then goes to the backend of that flow.
fn only_backend(external: &ExternalNetwork, targets: &[SocketAddr]) -> Result<String> {
    let mut found = None;
    for target in targets {
        let counts = ask_often(external.client(), Protocol::Tcp, *target, CONVERSATIONS)?;
        let Some((server, CONVERSATIONS)) = counts.first_key_value().map(|(server, count)| (server, *count))
        else {
            bail!("{target} leads to several backends: {counts:?}");
        };
        ensure!(
            found.get_or_insert_with(|| server.clone()) == server,
            "{target} leads to {server}, not {found:?}"
        );
    }
    found.context("no targets")
}
