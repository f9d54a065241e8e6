//! Nodes that their cluster does not accept any more. Each one shows the reason and what to do, and its data path
//! continues to work until then.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Seconds;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};
use overlayd_cluster::identity::{Authority, CertificateRequest, Identity};
use overlayd_cluster::store::{Key, Store};

use crate::services::mesh::{attach_backend, create_service};
use crate::steps::{TIMEOUT, attach_each, authority, create_network, wait_for_ping};

#[test]
fn a_node_reports_that_it_was_removed_while_it_was_stopped() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        let token = lab.form_cluster_of(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [on_n1, on_n2] = attach_each(lab, "blue", nodes)?;
        let sibling = lab.attach(n2, "blue", "sibling", &[])?;
        let probes = ProbeMesh::start(&[&on_n2, &sibling])?;

        n2.stop()?;
        n1.ctl(&["node", "rm", "--force", n2.name()])?;
        n2.start()?;
        expect_reported(n2, "removed from the cluster")?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()?;

        leave_and_join(n2, &token, n1)?;
        let again = lab.attach(n2, "blue", "again", &[])?;
        wait_for_ping(&again, &on_n1)?;

        // Health checks pass the gateway device, which is a new one now.
        create_service(n2, "web", 8080)?;
        let _backend = attach_backend(lab, n2, "web", "a", "1")?;
        eventually("the backend is healthy", TIMEOUT * 2, || {
            let backends = n2.ctl(&["service", "ps", "web"])?;
            ensure!(backends.contains("Active"), "{backends}");
            Ok(())
        })
    });
}

#[test]
fn a_node_that_joined_after_the_restored_backup_reports_that_it_is_unknown() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, late] = nodes;
        let token = lab.form_cluster_of(&[n1, n2])?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let [_, on_n2] = attach_each(lab, "blue", [n1, n2])?;
        let backup = lab.folder().join("backup.json").display().to_string();
        n1.ctl(&["cluster", "backup", &backup])?;
        late.start()?;
        late.join_cluster(&token, n1)?;
        late.wait_ready(READY_TIMEOUT)?;
        let on_late = lab.attach(late, "blue", "late", &[])?;
        let sibling = lab.attach(late, "blue", "sibling", &[])?;
        wait_for_ping(&on_late, &on_n2)?;
        let probes = ProbeMesh::start(&[&on_late, &sibling])?;

        n1.stop()?;
        let (succeeded, output) = n1.run_agent(&["cleanup"])?;
        ensure!(succeeded, "cleanup: {output}");
        n1.start()?;
        n1.ctl(&["cluster", "restore", &backup, "--advertise-addr", &n1.addr().to_string()])?;
        n1.wait_ready(READY_TIMEOUT)?;
        expect_reported(late, "the managers do not know this node")?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()?;

        let token = n1.ctl(&["cluster", "join-token", "-q", "worker"])?;
        leave_and_join(late, token.trim(), n1)?;
        let again = lab.attach(late, "blue", "again", &[])?;
        wait_for_ping(&again, &on_n2)
    });
}

#[test]
fn a_node_whose_certificate_expired_while_it_was_stopped_gets_a_new_one() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster_of(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [on_n1, on_n2] = attach_each(lab, "blue", nodes)?;
        let sibling = lab.attach(n2, "blue", "sibling", &[])?;
        wait_for_ping(&sibling, &on_n1)?;
        let probes = ProbeMesh::start(&[&on_n1, &on_n2, &sibling])?;

        n2.stop()?;
        let signed_at = replace_with_expiring_certificate(n2, &authority(lab, n1)?)?;
        eventually("the certificate has expired", TIMEOUT, || {
            ensure!(
                signed_at.elapsed() > Duration::from_secs(1),
                "expiry times have a resolution of a second"
            );
            Ok(())
        })?;
        n2.start()?;
        create_network(n1, "after", &["--allow-overlap"], &nodes)?;
        n2.wait_ready(READY_TIMEOUT)?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()?;

        let again = lab.attach(n2, "blue", "again", &[])?;
        wait_for_ping(&again, &on_n1)
    });
}

/// Gives a node whose agent is stopped a certificate with a lifetime of zero. Returns the time at which it was signed.
fn replace_with_expiring_certificate(node: &Node, authority: &Authority) -> Result<Instant> {
    let store = Store::open(&node.state_dir())?;
    let identity: Identity = store.get(Key::Identity)?.context("no identity")?;
    let request = CertificateRequest::new(identity.node)?;
    let signed = authority.sign(request.csr(), identity.node, false, Seconds(0))?;
    store.put(Key::Identity, &request.complete(signed.chain, identity.ca)?)?;
    Ok(Instant::now())
}

/// `status` must show this reason and what to do, with and without `--wait`.
fn expect_reported(node: &Node, reason: &str) -> Result<()> {
    let check = |output: &str| {
        for text in [reason, "overlayctl cluster leave --force"] {
            ensure!(output.contains(text), "`status` prints: {output}");
        }
        Ok(())
    };
    eventually(&format!("{} reports why it is excluded", node.name()), TIMEOUT * 2, || {
        check(&node.ctl(&["status"])?)
    })?;
    check(&node.ctl_fails(&["status", "--wait", "--timeout", "1"])?)
}

fn leave_and_join(node: &Node, token: &str, manager: &Node) -> Result<()> {
    node.ctl(&["cluster", "leave", "--force"])?;
    node.join_cluster(token, manager)?;
    node.wait_ready(READY_TIMEOUT)
}
