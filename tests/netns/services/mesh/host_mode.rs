//! Ports that are published in host mode: a port is open only on nodes that have a backend, and leads to the node's own
//! backends.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::client::Conversation;
use overlay_harness::{ExternalNetwork, Lab, Node, eventually};

use super::{Hook, PROTOCOLS, TARGET_PORT, attach_backend, cluster_with_client, targets, wait_for_backends};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(feature = "long")]
#[test]
fn a_host_mode_port_is_open_only_on_nodes_with_a_backend_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), is_open_only_on_nodes_with_a_backend);
}

#[test]
fn a_host_mode_port_is_open_only_on_nodes_with_a_backend_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), is_open_only_on_nodes_with_a_backend);
}

fn is_open_only_on_nodes_with_a_backend(lab: &Lab) -> Result<()> {
    let [n1, n2, n3] = lab.nodes();
    let external = cluster_with_client(lab)?;
    let publish = |protocol| format!("published={PORT},target={TARGET_PORT},protocol={protocol},mode=host");
    let [tcp, udp] = PROTOCOLS.map(publish);
    n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", &tcp, "--publish", &udp])?;
    let second = attach_backend(lab, n2, "web", "web2", "1")?;
    wait_for_backends(&external, &targets(&[n2], PORT), &["web2"])?;
    wait_until_refused(&external, &[n1, n3])?;
    let _third = attach_backend(lab, n3, "web", "web3", "1")?;
    wait_for_backends(&external, &targets(&[n3], PORT), &["web3"])?;
    wait_for_backends(&external, &targets(&[n2], PORT), &["web2"])?;
    wait_until_refused(&external, &[n1])?;
    drop(second);
    n2.ctl(&["endpoint", "detach", "blue/web2"])?;
    wait_until_refused(&external, &[n1, n2])?;
    wait_for_backends(&external, &targets(&[n3], PORT), &["web3"])
}

/// Waits until these nodes refuse connections to the port. The host's own stack does this, as for any closed port.
fn wait_until_refused(external: &ExternalNetwork, nodes: &[&Node]) -> Result<()> {
    for (protocol, target) in targets(nodes, PORT) {
        eventually(&format!("{target} refuses {protocol}"), TIMEOUT, || {
            expect_refused(external, protocol, target)
        })?;
    }
    Ok(())
}

fn expect_refused(
    external: &ExternalNetwork,
    protocol: overlay_api::model::Protocol,
    target: SocketAddr,
) -> Result<()> {
    let request = || Conversation::open(protocol, target, REQUEST_TIMEOUT)?.ask(b"anyone?");
    let error = external.client().run(request).err().context("the port is open")?;
    let error = format!("{error:#}");
    ensure!(error.contains("refused"), "{error}");
    Ok(())
}
