//! Hosts lose their agent, their network or their power, or shut down. Clients go where they are served.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{NodeRow, NodeStatus};
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology, eventually};

use crate::datapath::reachability::filter;
use crate::services::mesh::{
    PROTOCOLS, attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::{TIMEOUT, expect_error, wait_for_endpoints, wait_for_ping};

const PORT: u16 = 8080;

#[test]
fn the_data_path_decides_who_gets_clients_and_who_keeps_endpoints() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let (b, c) = (attach_backend(lab, n2, "web", "b", "1")?, attach_backend(lab, n3, "web", "c", "1")?);
        let serves =
            |node, backends: &[&str]| wait_for_backends(&external, &targets(&[node], PORT), backends);
        serves(n1, &["b", "c"])?;
        let [mut tcp, mut udp] = talk_to(&external, n1, "c")?;

        filter(lab, n2, n3)?;
        wait_for_row(n2, n3, NodeStatus::Ready, false)?;
        serves(n2, &["b"])?;
        serves(n1, &["b", "c"])?;
        lab.switch()?.output(Command::new("nft").arg("flush ruleset"))?;
        wait_for_row(n2, n3, NodeStatus::Ready, true)?;

        n3.kill()?;
        for node in [n1, n2] {
            wait_for_row(node, n3, NodeStatus::Down, true)?;
        }
        serves(n1, &["b"])?;
        let backends = n1.ctl(&["service", "ps", "web"])?;
        ensure!(backends.contains("Standby") && backends.contains("agent is away"), "{backends}");
        ensure!([tcp.ask(b"?")?, udp.ask(b"?")?] == ["c"; 2]);
        wait_for_ping(&b.endpoint, &c.endpoint)?;

        lab.disconnect(n3)?;
        eventually("the endpoint is withdrawn", READY_TIMEOUT, || wait_for_endpoints(&[n1], &["blue/b"]))?;
        eventually("the UDP flow has another backend", TIMEOUT, || udp.ask(b"?"))?;
        let error = tcp.ask(b"?").err().context("the connection goes on")?;
        ensure!(error.downcast_ref().map(io::Error::kind) == Some(ErrorKind::ConnectionReset), "{error:#}");
        Ok(())
    });
}

#[test]
fn a_worker_drains_itself_and_tells_load_balancers() {
    Lab::run(Topology::of(2).config("health_listen = \"[::]:7947\"\n"), |lab| {
        let [manager, worker] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(manager, "web", PORT)?;
        manager.ctl(&["service", "update", "web", "--stop-grace-period", "0s"])?;
        let _backends =
            [attach_backend(lab, manager, "web", "a", "1")?, attach_backend(lab, worker, "web", "b", "1")?];
        let serve =
            |backends: &[&str]| wait_for_backends(&external, &targets(&[manager, worker], PORT), backends);
        let expect_health = |status: &str, text: &str| {
            let response = health(&external, worker)?;
            ensure!(response.contains(status) && response.ends_with(text), "{response}");
            Ok(())
        };
        eventually("the check passes", TIMEOUT, || expect_health(" 200 ", "ok\n"))?;

        expect_error(worker, &["node", "update", manager.name(), "--availability", "drain"], &[])?;
        expect_error(worker, &["node", "update", "self", "--label-add", "zone=a"], &[])?;
        worker.ctl(&["node", "update", "self", "--availability", "drain", "--wait"])?;
        expect_health(" 503 ", "drained\n")?;
        worker.ctl(&["node", "update", "self", "--availability", "active", "--wait"])?;
        serve(&["a", "b"])?;

        // A shutdown needs no manager's consent, and ends no connection.
        let mut open = talk_to(&external, manager, "b")?;
        worker.ctl(&["node", "prepare-shutdown"])?;
        expect_health(" 503 ", "shutting down\n")?;
        serve(&["a"])?;
        open.iter_mut().try_for_each(|conversation| conversation.ask(b"?").map(drop))?;

        worker.stop()?;
        worker.start()?;
        expect_health(" 200 ", "ok\n")?;
        serve(&["a", "b"])
    });
}

/// Opens a conversation of each protocol with this backend, through a node's published port.
fn talk_to(external: &ExternalNetwork, node: &Node, backend: &str) -> Result<[Conversation; 2]> {
    let open = |protocol: Protocol| {
        eventually(&format!("a conversation with {backend}"), TIMEOUT, || {
            let target = SocketAddr::new(node.addr(), PORT);
            let mut conversation =
                external.client().run(|| Conversation::open(protocol, target, TIMEOUT / 5))?;
            ensure!(conversation.ask(b"?")? == backend, "another backend has answered");
            Ok(conversation)
        })
    };
    let [tcp, udp] = PROTOCOLS.map(open);
    Ok([tcp?, udp?])
}

/// Waits until `at` says this about the agent and the data path of `node`.
fn wait_for_row(at: &Node, node: &Node, status: NodeStatus, answers: bool) -> Result<()> {
    eventually(&format!("{} has {} as {status:?}", at.name(), node.name()), READY_TIMEOUT, || {
        let rows: Vec<NodeRow> = at.ctl_json(&["node", "ls"])?;
        let row = rows.iter().find(|row| row.hostname == node.name()).context("it is not listed")?;
        ensure!((row.status, row.answers) == (status, Some(answers)), "{row:?}");
        Ok(())
    })
}

/// The response to the request that HAProxy sends by default.
fn health(external: &ExternalNetwork, node: &Node) -> Result<String> {
    let mut stream =
        external.client().run(|| Ok(TcpStream::connect_timeout(&(node.addr(), 7947).into(), TIMEOUT)?))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"OPTIONS / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
