//! Clients reach only backends that are able to answer.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{BackendRow, BackendState};
use overlay_harness::client::{Conversation, ask_often};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, LabEndpoint, Netns, Node, Topology, eventually, is_unanswered};

use crate::diagnosis::doctor::{expect_finding, expect_quiet};
use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 80;

/// With so many conversations, each of two backends gets at least one.
const CONVERSATIONS: usize = 40;

#[test]
fn clients_reach_a_backend_while_it_listens() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let client = cluster_with_client(lab, &["--publish", "8080:80"])?;
        let vip = vip(n1)?;
        let always = start_backend(lab, n1, "always")?;
        n1.attach(&always.0, "blue", "always", &["--service", "web", "--wait-healthy"])?;
        expect_servers(&client, vip, &["always"])?;

        let late = lab.attach(n2, "blue", "late", &["--service", "web"])?;
        expect_backend(n1, "late", BackendState::Starting, "TCP port 80 refuses connections")?;
        expect_servers(&client, vip, &["always"])?;
        for _ in 0..2 {
            let server = EchoServer::start(&late.netns, "late", PORT)?;
            wait_for_servers(&client, vip, &["always", "late"])?;
            n2.kill()?;
            n2.start()?;
            n2.wait_ready(READY_TIMEOUT)?;
            expect_servers(&client, vip, &["always", "late"])?;

            drop(server);
            wait_for_servers(&client, vip, &["always"])?;
            expect_backend(n1, "late", BackendState::Unhealthy, "TCP port 80 refuses connections")?;
        }
        Ok(())
    });
}

#[test]
fn unhealthy_backends_serve_clients_only_if_the_service_wants_that() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let client = cluster_with_client(lab, &["--health", "tcp://:81", "--health-start-period", "0s"])?;
        let vip = vip(n1)?;
        let backend = start_backend(lab, n2, "web1")?;
        let attach =
            ["endpoint", "attach", "--netns", backend.0.name(), "--network", "blue", "--name", "web1"];
        let wait = ["--service", "web", "--wait-healthy", "--timeout", "1"];
        let stderr = n2.ctl_fails(&[&attach[..], &wait].concat())?;
        ensure!(stderr.contains("TCP port 81 refuses connections") && stderr.contains("hint: "), "{stderr}");
        let ask = || client.netns.run(|| Conversation::open(Protocol::Tcp, vip, TIMEOUT)?.ask(b"hello"));
        expect_backend(n1, "web1", BackendState::Unhealthy, "TCP port 81 refuses connections")?;
        ensure!(is_unanswered(ask())?, "an unhealthy backend got a client");

        n1.ctl(&["service", "update", "web", "--unavailable", "serve-anyway"])?;
        eventually("the unhealthy backend serves clients", TIMEOUT, ask)?;
        n1.ctl(&["service", "update", "web", "--unavailable", "reject", "--health", "none"])?;
        eventually("nobody checks the backend any more", TIMEOUT, || {
            let row = backend_row(n1, "web1")?;
            ensure!((row.state, &row.health) == (BackendState::Active, &None), "{row:?}");
            ask()
        })?;
        Ok(())
    });
}

/// A web server that is overloaded still accepts connections, and a DNS server may have no TCP port.
#[test]
fn the_answers_of_backends_can_be_checked() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        let create =
            |name, check| node.ctl(&["service", "create", name, "--network", "blue", "--health", check]);
        create("web", "http://:8080/ready")?;
        let web = lab.attach(node, "blue", "web1", &["--service", "web"])?;
        let listener = web.netns.run(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, 8080))?))?;
        let answers = ["503 Service Unavailable", "204 No Content"].into_iter();
        let server = std::thread::spawn(move || {
            answers.flat_map(|answer| [answer; 3]).try_for_each(|answer| respond(&listener, answer))
        });
        expect_backend(node, "web1", BackendState::Starting, "GET /ready on port 8080: status 503")?;
        eventually("the backend is healthy", TIMEOUT, || {
            let row = backend_row(node, "web1")?;
            ensure!(row.state == BackendState::Active, "{row:?}");
            Ok(())
        })?;
        server.join().expect("no panic")?;

        create("names", "dns")?;
        let names = lab.namespace("names")?;
        let mut dnsmasq = Command::new("dnsmasq");
        dnsmasq.args([
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--user=root",
            "--pid-file=",
        ]);
        let mut resolver = names.start(&mut dnsmasq)?;
        let attached = node.attach(
            &names,
            "blue",
            "names1",
            &["--service", "names", "--wait-healthy", "--timeout", "10"],
        );
        resolver.kill()?;
        resolver.wait()?;
        attached.map(drop)
    });
}

#[test]
fn a_backend_may_open_only_another_port_until_its_start_period_ends() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        cluster_with_client(lab, &["--publish", "8080:80", "--health-start-period", "1h"])?;
        let backend = lab.attach(node, "blue", "web1", &["--service", "web"])?;
        let _management = EchoServer::start(&backend.netns, "web1", 9000)?;
        eventually("the backend has been starting for a while", TIMEOUT * 2, || {
            let row = backend_row(node, "web1")?;
            ensure!(row.health.as_ref().is_some_and(|health| health.seconds > 5), "{row:?}");
            Ok(())
        })?;
        expect_quiet(node)?;
        node.ctl(&["service", "update", "web", "--health-start-period", "1s"])?;
        expect_finding(node, "backend_wrong_port", &[node], &["port 9000"]).map(drop)
    });
}

/// Answers one HTTP request. The request must name the path.
fn respond(listener: &TcpListener, status: &str) -> Result<()> {
    let (mut stream, _) = listener.accept()?;
    let (mut request, mut buffer) = (Vec::new(), [0; 512]);
    while !request.ends_with(b"\r\n\r\n") {
        let length = stream.read(&mut buffer)?;
        ensure!(length > 0, "the request ends after {request:?}");
        request.extend_from_slice(&buffer[..length]);
    }
    ensure!(request.starts_with(b"GET /ready HTTP/1.1\r\n"), "{}", String::from_utf8_lossy(&request));
    Ok(write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")?)
}

/// Creates a cluster with the network `blue`, the service `web` and a client, which is on the first node.
fn cluster_with_client(lab: &Lab, options: &[&str]) -> Result<LabEndpoint> {
    let nodes: Vec<&Node> = lab.all_nodes().iter().collect();
    lab.form_cluster()?;
    create_network(nodes[0], "blue", &[], &nodes)?;
    nodes[0].ctl(&[&["service", "create", "web", "--network", "blue"], options].concat())?;
    lab.attach(nodes[0], "blue", "client", &[])
}

/// Starts a server in a namespace that is not attached yet.
fn start_backend(lab: &Lab, node: &Node, name: &str) -> Result<(Netns, EchoServer)> {
    let netns = lab.namespace(&format!("{}-{name}", node.name()))?;
    let server = EchoServer::start(&netns, name, PORT)?;
    Ok((netns, server))
}

/// The virtual IPv4 address of the service `web`.
fn vip(node: &Node) -> Result<SocketAddr> {
    let vips = inspect_service(node, "web")?.service.vips;
    let vip = vips.iter().find(|vip| vip.address.is_ipv4()).context("no IPv4 address")?;
    Ok(SocketAddr::new(vip.address, PORT))
}

/// Checks that no connection fails, and that these servers get them.
fn expect_servers(client: &LabEndpoint, vip: SocketAddr, servers: &[&str]) -> Result<()> {
    let found = ask_often(&client.netns, Protocol::Tcp, vip, CONVERSATIONS)?;
    ensure!(found.keys().eq(servers), "{found:?} instead of {servers:?}");
    Ok(())
}

fn wait_for_servers(client: &LabEndpoint, vip: SocketAddr, servers: &[&str]) -> Result<()> {
    eventually(&format!("clients reach {servers:?}"), TIMEOUT, || expect_servers(client, vip, servers))
}

pub(super) fn backend_row(node: &Node, name: &str) -> Result<BackendRow> {
    let backends = inspect_service(node, "web")?.backends;
    backends.into_iter().find(|row| row.name.as_str() == name).context("the backend is not listed")
}

/// Waits until a node shows this state of a backend of the service `web`, and the reason.
pub(super) fn expect_backend(node: &Node, name: &str, state: BackendState, error: &str) -> Result<()> {
    eventually(&format!("{name} is {state:?}"), Duration::from_secs(20), || {
        let row = backend_row(node, name)?;
        let found = row.health.as_ref().and_then(|health| health.error.as_deref());
        ensure!((row.state, found) == (state, Some(error)), "{row:?}");
        Ok(())
    })
}
