//! Endpoints are clients of published ports, too. Their node masquerades them, as it does for all traffic that leaves
//! their network.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource, ask_often_expecting};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{Lab, LabEndpoint, Node, eventually};

use super::{Hook, PROTOCOLS, TARGET_PORT, attach_backend, cluster_with_client, create_service, targets};
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 8080;

/// A port that is published in host mode.
const HOST_MODE_PORT: u16 = 8081;

/// The number of conversations with one target. With so many, each of three backends gets at least one.
const CONVERSATIONS: usize = 60;

/// How long a first request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes to transfer: more than several GSO packets hold, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 16_000_017;

#[test]
fn endpoints_reach_published_ports_on_every_node_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), reach_published_ports);
}

#[cfg(feature = "long")]
#[test]
fn endpoints_reach_published_ports_on_every_node_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), reach_published_ports);
}

/// The clients are an endpoint in the service's network, an endpoint in another network, and a backend of the service,
/// which may reach itself.
fn reach_published_ports(lab: &Lab) -> Result<()> {
    let nodes: [&Node; 3] = lab.nodes();
    let [n1, n2, _] = nodes;
    let _external = cluster_with_client(lab)?;
    create_network(n1, "green", &["--allow-overlap"], &[n1])?;
    create_service(n1, "web", PORT)?;
    let [first, _second, _third] = [
        attach_backend(lab, nodes[0], "web", "a", "1")?,
        attach_backend(lab, nodes[1], "web", "b", "1")?,
        attach_backend(lab, nodes[2], "web", "c", "1")?,
    ];
    let clients =
        [lab.attach(n1, "blue", "client", &[])?, lab.attach(n1, "green", "client", &[])?, first.endpoint];
    wait_until_reached(
        &clients,
        &targets(&nodes, PORT),
        |ipv6| ExpectedSource::Address(n1.address(ipv6)),
        &["a", "b", "c"],
    )?;
    n1.ctl(&["service", "update", "web", "--source-ip", "snat"])?;
    wait_until_reached(&clients, &targets(&nodes, PORT), |_| ExpectedSource::Target, &["a", "b", "c"])?;

    let publish =
        |protocol| format!("published={HOST_MODE_PORT},target={TARGET_PORT},protocol={protocol},mode=host");
    let [tcp, udp] = PROTOCOLS.map(publish);
    n1.ctl(&["service", "create", "host", "--network", "blue", "--publish", &tcp, "--publish", &udp])?;
    for (node, name) in [(n1, "d"), (n2, "e")] {
        let _backend = attach_backend(lab, node, "host", name, "1")?;
        wait_until_reached(
            &clients,
            &targets(&[node], HOST_MODE_PORT),
            |ipv6| ExpectedSource::Address(n1.address(ipv6)),
            &[name],
        )?;
    }
    Ok(())
}

/// Waits until each client reaches exactly these backends through each target, and every request is answered.
fn wait_until_reached(
    clients: &[LabEndpoint],
    targets: &[(Protocol, SocketAddr)],
    expected_source: impl Fn(bool) -> ExpectedSource,
    backends: &[&str],
) -> Result<()> {
    for client in clients {
        for (protocol, target) in targets {
            // While an endpoint's own node has not opened the port yet, the endpoint gets no error. So the first
            // requests have a short timeout.
            let ask = || Conversation::open(*protocol, *target, REQUEST_TIMEOUT)?.exchange(b"anyone?");
            eventually(&format!("{protocol} to {target} is open"), TIMEOUT, || client.netns.run(ask))?;
            eventually(&format!("{protocol} from {} to {target}", client.netns), TIMEOUT, || {
                let expected_source = expected_source(target.is_ipv6());
                let counts =
                    ask_often_expecting(&client.netns, expected_source, *protocol, *target, CONVERSATIONS)?;
                ensure!(counts.keys().eq(backends), "conversations per backend: {counts:?}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

#[test]
fn an_endpoint_transfers_data_to_a_published_port_without_corruption() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let _external = cluster_with_client(lab)?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        for (node, name, port) in [(n1, "local", PORT), (n3, "remote", PORT + 1)] {
            create_service(n1, name, port)?;
            // The backend listens only during a transfer.
            n1.ctl(&["service", "update", name, "--health", "none"])?;
            let backend = attach_backend(lab, node, name, &format!("{name}1"), "1")?;
            let targets = targets(&[n1, n2], port);
            let expected_source = |ipv6| ExpectedSource::Address(n1.address(ipv6));
            wait_until_reached(
                std::slice::from_ref(&client),
                &targets,
                expected_source,
                &[&format!("{name}1")],
            )?;
            let netns = backend.endpoint.netns.clone();
            drop(backend);
            for (_, target) in targets.into_iter().filter(|(protocol, _)| *protocol == Protocol::Tcp) {
                tcp_transfer_via(&client.netns, target, (&netns, TARGET_PORT), TRANSFER)?;
            }
        }
        Ok(())
    });
}
