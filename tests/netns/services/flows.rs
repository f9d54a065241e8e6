//! `flow ls` lists the flows of the data path, and `flow flush` removes them.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{FlowProtocol, FlowRow, FlowScope, FlowState};
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use crate::services::commands::inspect_service;
use crate::services::mesh::{
    PROTOCOLS, attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::{TIMEOUT, expect_error};

const PORT: u16 = 8080;
const TARGET_PORT: u16 = crate::services::mesh::TARGET_PORT;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The configuration lines that set the idle timeouts of UDP flows to two seconds.
const SHORT_UDP_TIMEOUTS: &str = "[idle]\nudp = 2\nudp_stream = 2\n";

#[test]
fn service_flows_are_listed_on_every_node_that_stores_them_and_can_be_flushed() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        create_service(n1, "other", PORT + 1)?;
        let backend = attach_backend(lab, n2, "web", "web1", "1")?;
        wait_for_backends(&external, &targets(&[n1], PORT), &["web1"])?;
        let vip = inspect_service(n1, "web")?.service.vips[0].address;
        let endpoint = lab.attach(n3, "blue", "client", &[])?;

        let published = SocketAddr::new(n1.address(false), PORT);
        let backend_addr = SocketAddr::new(backend.endpoint.ip4(), TARGET_PORT);
        let (mut by_mesh, client) = open(external.client(), ExpectedSource::Client, published)?;
        let (mut by_vip, vip_client) =
            open(&endpoint.netns, ExpectedSource::Client, SocketAddr::new(vip, TARGET_PORT))?;

        let mesh = find_flow(n1, FlowScope::Ingress, client, published)?;
        let reply = find_flow(n2, FlowScope::Reply, backend_addr, client)?;
        let to_vip = find_flow(n3, FlowScope::Vip, vip_client, SocketAddr::new(vip, TARGET_PORT))?;
        let from_vip = find_flow(n3, FlowScope::VipReply, backend_addr, vip_client)?;
        for flow in [&mesh, &reply, &to_vip, &from_vip] {
            ensure!(
                (flow.service.as_deref(), flow.backend.as_deref()) == (Some("web"), Some("web1"))
                    && (flow.protocol, flow.state) == (FlowProtocol::Tcp, FlowState::Established)
                    && !flow.backend_gone,
                "{flow:?}"
            );
        }
        ensure!(reply.translated == Some(published), "{reply:?}");
        let text = n1.ctl(&["flow", "ls"])?;
        ensure!(text.contains(&client.to_string()) && text.contains("ESTABLISHED"), "{text}");

        ensure!(list(n1, &["--service", "other"])?.is_empty(), "{text}");
        ensure!(shows(n1, &["--backend", "web.web1", "--protocol", "tcp"], &mesh)?, "{text}");
        ensure!(!shows(n1, &["--protocol", "udp"], &mesh)?, "{text}");
        ensure!(list(n1, &["--limit", "1"])?.len() == 1, "{text}");
        let stderr = n1.ctl_stderr(&["flow", "ls", "--limit", "1"])?;
        ensure!(stderr.starts_with("1 of "), "{stderr}");
        expect_error(n1, &["flow", "ls", "--service", "wbe"], &["wbe"])?;
        expect_error(n1, &["flow", "flush", "--backend", "web.web2"], &["web.web2"])?;

        wait_until_quiet(&backend.endpoint.netns)?;
        ensure!(n1.ctl(&["flow", "flush", "--service", "other"])? == "0\n");
        ensure!(shows(n1, &[], &mesh)?, "`flow flush` for another service removed this flow");
        ensure!(n1.ctl(&["flow", "flush", "--backend", "web.web1"])?.trim().parse::<usize>()? >= 1);
        ensure!(list(n1, &["--service", "web"])?.is_empty(), "{:?}", list(n1, &[]));
        n2.ctl(&["flow", "flush", "--all"])?;
        n3.ctl(&["flow", "flush", "--all"])?;
        ensure!(list(n2, &[])?.is_empty() && list(n3, &[])?.is_empty());
        // The service has only one backend, so both connections continue with it.
        for conversation in [&mut by_mesh, &mut by_vip] {
            ensure!(conversation.ask(b"still there?")? == "web1");
        }
        find_flow(n1, FlowScope::Ingress, client, published).map(drop)
    });
}

#[test]
fn idle_flows_end_after_the_configured_timeout() {
    Lab::run(Topology::of(2).config(SHORT_UDP_TIMEOUTS), |lab| {
        let [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n2, "web", "web1", "1")?;
        wait_for_backends(&external, &targets(&[n1], PORT), &["web1"])?;
        for protocol in PROTOCOLS {
            let target = SocketAddr::new(n1.address(false), PORT);
            external
                .client()
                .run(|| Conversation::open(protocol, target, REQUEST_TIMEOUT)?.ask(b"a question"))?;
        }
        let flows_over = |protocol| list(n1, &["--protocol", protocol, "--service", "web"]);
        eventually("the UDP flows have ended", TIMEOUT, || {
            let flows = flows_over("udp")?;
            ensure!(flows.is_empty(), "{flows:?}");
            Ok(())
        })?;
        ensure!(!flows_over("tcp")?.is_empty(), "the timeouts of UDP ended a TCP flow");
        Ok(())
    });
}

/// Waits until a server's connections have no timer left. A delayed or repeated segment would create its flow again.
fn wait_until_quiet(server: &Netns) -> Result<()> {
    eventually("everything that the server has sent is acknowledged", TIMEOUT, || {
        let sockets = server.output(Command::new("ss").arg("-Htno"))?;
        ensure!(!sockets.contains("timer:") && !sockets.contains("CLOSE-WAIT"), "{sockets}");
        Ok(())
    })
}

fn list(node: &Node, filter: &[&str]) -> Result<Vec<FlowRow>> {
    node.ctl_json(&[&["flow", "ls"], filter].concat())
}

/// Whether the flow is listed. Its counters and state may have changed.
fn shows(node: &Node, filter: &[&str], flow: &FlowRow) -> Result<bool> {
    let key = |flow: &FlowRow| (flow.scope, flow.protocol, flow.from, flow.to);
    Ok(list(node, filter)?.iter().any(|listed| key(listed) == key(flow)))
}

/// Opens a TCP connection and waits for an answer. Also returns the client's address and port as the server sees them.
fn open(from: &Netns, expected_source: ExpectedSource, to: SocketAddr) -> Result<(Conversation, SocketAddr)> {
    let open = || {
        from.run(|| Ok(Conversation::open(Protocol::Tcp, to, REQUEST_TIMEOUT)?.expecting(expected_source)))
    };
    let mut conversation = eventually("the server answers", TIMEOUT, || {
        let mut conversation = open()?;
        conversation.ask(b"anyone?")?;
        Ok(conversation)
    })?;
    let seen = conversation.exchange(b"which address?")?.seen;
    Ok((conversation, seen))
}

/// The TCP flow from `from` to `to`, which the node must list. An earlier UDP flow may have the same ports.
fn find_flow(node: &Node, scope: FlowScope, from: SocketAddr, to: SocketAddr) -> Result<FlowRow> {
    let flows = list(node, &["--protocol", "tcp"])?;
    let found = flows.iter().find(|flow| (flow.scope, flow.from, flow.to) == (scope, from, to));
    found.cloned().with_context(|| format!("no {scope:?} from {from} to {to} on {}: {flows:#?}", node.name()))
}
