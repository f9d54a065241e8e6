//! A backend whose UDP port is closed loses the clients of that port, and no others.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{BackendState, ServiceRow};
use overlay_harness::client::{Conversation, ask_often};
use overlay_harness::{EchoServer, Lab, Netns, Node, Topology, eventually, is_unanswered};

use super::commands::inspect_service;
use super::health::expect_backend;
use super::mesh::cluster_with_client;
use crate::steps::TIMEOUT;

const TCP_PORT: u16 = 80;
const UDP_PORT: u16 = 53;
const CLOSED: &str = "UDP port 53 is closed";

/// A client, and an address that it asks.
type Way<'a> = (&'a Netns, SocketAddr);

#[test]
fn new_and_known_clients_leave_a_closed_port_and_come_back() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], external) = (lab.nodes(), cluster_with_client(lab)?);
        create_service(n1, &["--publish", "53:53/udp", "--publish", "80:80"])?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        let (a, _a_udp) = start_backend(lab, n1, "a", UDP_PORT)?;
        let (b, b_udp) = start_backend(lab, n2, "b", UDP_PORT)?;
        let _tcp = [EchoServer::start(&a, "a", TCP_PORT)?, EchoServer::start(&b, "b", TCP_PORT)?];
        let ways = |port| -> Result<Vec<Way<'_>>> {
            let published =
                [false, true].map(|v6| (external.client(), SocketAddr::new(n1.address(v6), port)));
            Ok([vips(n1, &client.netns, port)?, published.into()].concat())
        };
        let (udp, tcp) = (ways(UDP_PORT)?, ways(TCP_PORT)?);
        wait_for_servers(Protocol::Udp, &udp, &["a", "b"])?;
        let mut known = udp.iter().map(|way| conversation_with(*way, "b")).collect::<Result<Vec<_>>>()?;

        drop(b_udp);
        expect_backend(n1, "b", BackendState::Active, CLOSED)?;
        wait_for_servers(Protocol::Udp, &udp, &["a"])?;
        for conversation in &mut known {
            ensure!(conversation.ask(b"still there?")? == "a");
        }
        wait_for_servers(Protocol::Tcp, &tcp, &["a", "b"])?;

        n1.ctl(&["service", "update", "web", "--health", "none"])?;
        eventually("without the check, clients fail", TIMEOUT, || {
            ensure!(is_unanswered(ask_often(udp[0].0, Protocol::Udp, udp[0].1, 8))?);
            Ok(())
        })?;
        n1.ctl(&["service", "update", "web", "--health", "ports"])?;
        let _b_udp = EchoServer::start(&b, "b", UDP_PORT)?;
        wait_for_servers(Protocol::Udp, &udp, &["a", "b"])
    });
}

#[test]
fn a_client_with_affinity_leaves_a_closed_port_that_is_not_published() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], _external) = (lab.nodes(), cluster_with_client(lab)?);
        create_service(
            node,
            &["--affinity", "client-ip", "--publish", "54:54/udp", "--health-start-period", "0s"],
        )?;
        let client = lab.attach(node, "blue", "client", &[])?;
        let (_a, a) = start_backend(lab, node, "a", UDP_PORT)?;
        let (_b, b) = start_backend(lab, node, "b", UDP_PORT)?;
        let ways = vips(node, &client.netns, UDP_PORT)?;
        let first = eventually("a backend answers", TIMEOUT, || open(ways[0])?.ask(b"who?"))?;
        // The verdict on the published port shows that the node has seen the sockets of a backend.
        for name in ["a", "b"] {
            expect_backend(node, name, BackendState::Unhealthy, "UDP port 54 is closed")?;
        }
        let (other, _stays, ends) = if first == "a" { ("b", b, a) } else { ("a", a, b) };
        drop(ends);
        wait_for_servers(Protocol::Udp, &ways, &[other])
    });
}

#[test]
fn a_port_behind_nat_is_open_while_its_program_runs() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], _external) = (lab.nodes(), cluster_with_client(lab)?);
        create_service(node, &["--publish", "53:53/udp", "--health-start-period", "0s"])?;
        let client = lab.attach(node, "blue", "client", &[])?;
        let _plain = start_backend(lab, node, "plain", UDP_PORT)?;
        let nat = lab.attach(node, "blue", "nat", &["--service", "web"])?.netns;
        expect_backend(node, "nat", BackendState::Unhealthy, CLOSED)?;
        let [row]: [ServiceRow; 1] = node.ctl_json(&["service", "ls"])?;
        ensure!((row.backends_active, row.backends) == (1, 2), "{row:?}");

        let rules = "add table ip own; add chain ip own in { type nat hook prerouting priority -100; }; \
                     add rule ip own in udp dport 53 redirect to :5353";
        nat.output(Command::new("nft").arg(rules))?;
        let server = EchoServer::start(&nat, "nat", 5353)?;
        let ways = &vips(node, &client.netns, UDP_PORT)?[..1];
        wait_for_servers(Protocol::Udp, ways, &["nat", "plain"])?;
        drop(server);
        wait_for_servers(Protocol::Udp, ways, &["plain"])
    });
}

fn create_service(at: &Node, options: &[&str]) -> Result<()> {
    at.ctl(&[&["service", "create", "web", "--network", "blue"], options].concat()).map(drop)
}

/// Attaches a backend that listens on this port already.
fn start_backend(lab: &Lab, node: &Node, name: &str, port: u16) -> Result<(Netns, EchoServer)> {
    let netns = lab.namespace(name)?;
    let server = EchoServer::start(&netns, name, port)?;
    node.attach(&netns, "blue", name, &["--service", "web"])?;
    Ok((netns, server))
}

/// The ways to a port of the virtual addresses, IPv4 first.
fn vips<'a>(node: &Node, client: &'a Netns, port: u16) -> Result<Vec<Way<'a>>> {
    let mut addresses: Vec<_> =
        inspect_service(node, "web")?.service.vips.iter().map(|it| it.address).collect();
    addresses.sort();
    Ok(addresses.into_iter().map(|address| (client, SocketAddr::new(address, port))).collect())
}

fn open((client, to): Way<'_>) -> Result<Conversation> {
    client.run(|| Conversation::open(Protocol::Udp, to, TIMEOUT))
}

fn conversation_with(way: Way<'_>, server: &str) -> Result<Conversation> {
    eventually(&format!("a client of {} gets {server}", way.1), TIMEOUT, || {
        let mut conversation = open(way)?;
        ensure!(conversation.ask(b"who?")? == server);
        Ok(conversation)
    })
}

/// Waits until no client fails, and exactly these servers answer.
fn wait_for_servers(protocol: Protocol, ways: &[Way<'_>], servers: &[&str]) -> Result<()> {
    ways.iter().try_for_each(|(client, to)| {
        eventually(&format!("{protocol} to {to} reaches {servers:?}"), TIMEOUT * 3, || {
            let found = ask_often(client, protocol, *to, 24)?;
            ensure!(found.keys().eq(servers), "{found:?}");
            Ok(())
        })
    })
}
