//! Cluster keys, certificates and join tokens are rotated without packet loss. An old token is refused afterwards.

use anyhow::{Context as _, Result};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology};

use super::{create_network_eventually, faults, form_three_managers_and_a_worker, wait_for_network};
use crate::steps::{attach_each, create_network, expect_error, wait_for_ping};

#[test]
fn keys_and_tokens_are_rotated_without_packet_loss() {
    Lab::run(Topology::of(5), |lab| {
        let [n1, n2, n3, worker, late] = lab.nodes();
        let nodes = [n1, n2, n3, worker];
        form_three_managers_and_a_worker(lab)?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&endpoints.iter().collect::<Vec<_>>())?;
        late.start()?;

        let before = ["worker", "manager"].map(|role| token(n1, &[role]));
        n1.ctl(&["cluster", "ca", "rotate"]).context("rotating the certificate authority")?;
        for before in before {
            expect_join_refused(late, &before?, n1, "not of the cluster that the token is for")?;
        }
        join(late, &token(n2, &["worker"])?, n2)?;
        n3.ctl(&["cluster", "key", "rotate"]).context("rotating the gossip key")?;
        probes.wait_for_traffic()?;

        late.ctl(&["cluster", "leave"])?;
        let before = token(n1, &["worker"])?;
        let after = token(n3, &["--rotate", "worker"])?;
        expect_join_refused(late, &before, n2, "does not accept the token")?;
        join(late, &after, n1)?;

        for node in [n1, n2, n3, worker, late] {
            node.stop()?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT).with_context(|| format!("{} after its restart", node.name()))?;
        }
        faults::wait_until_healthy(&[n1, n2, n3])?;
        create_network_eventually(n2, "after")?;
        wait_for_network(&[n1, n2, n3, worker, late], "after")?;
        let on_late = lab.attach(late, "blue", "late", &[])?;
        endpoints.iter().try_for_each(|endpoint| wait_for_ping(endpoint, &on_late))?;
        probes.stop_without_loss()
    });
}

fn token(at: &Node, which: &[&str]) -> Result<String> {
    let token = at.ctl(&[&["cluster", "join-token", "-q"], which].concat())?;
    Ok(token.trim().to_owned())
}

/// The node cannot join with this token, and `word` stands in the error message.
fn expect_join_refused(node: &Node, token: &str, manager: &Node, word: &str) -> Result<()> {
    expect_error(node, &["cluster", "join", "--token", token, &manager.addr().to_string()], &[word])
}

fn join(node: &Node, token: &str, manager: &Node) -> Result<()> {
    node.join_cluster(token, manager)?;
    node.wait_ready(READY_TIMEOUT)
}

/// The certificates have the shortest possible lifetime, so every node renews its own several times during the test.
#[cfg(feature = "long")]
#[test]
fn long_certificates_are_renewed_without_packet_loss() {
    use std::time::Duration;

    use overlay_harness::eventually;

    /// The time for two renewals of certificates that are valid for a minute, on a busy machine.
    const TWO_RENEWALS_TIMEOUT: Duration = Duration::from_secs(180);

    Lab::run(Topology::of(4), |lab| {
        let nodes: [&Node; 4] = lab.nodes();
        let [n1, managers @ .., worker] = nodes;
        n1.start()?;
        let own = n1.addr().to_string();
        n1.ctl(&["cluster", "init", "--cert-lifetime", "1m", "--advertise-addr", &own])?;
        for node in managers {
            node.start()?;
            join(node, &token(n1, &["manager"])?, n1)?;
        }
        worker.start()?;
        join(worker, &token(n1, &["worker"])?, n1)?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&endpoints.iter().collect::<Vec<_>>())?;
        for node in nodes {
            // By the time that the node has its third certificate, the first one has expired.
            eventually(&format!("{} has its third certificate", node.name()), TWO_RENEWALS_TIMEOUT, || {
                let renewed = node.log().matches("renewed the certificate").count();
                anyhow::ensure!(renewed >= 2, "the certificate was renewed {renewed} times");
                Ok(())
            })?;
        }
        create_network_eventually(managers[0], "after")?;
        wait_for_network(&nodes, "after")?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}
