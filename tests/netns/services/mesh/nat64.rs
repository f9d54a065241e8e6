//! IPv6 clients of backends that have no IPv6 address, or listen only on 0.0.0.0.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ServerReply};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, eventually};

use super::{Hook, TARGET_PORT, attach_backend, cluster_with_client, create_service, targets};
use crate::services::commands::inspect_service;
use crate::steps::{SUBNETS, TIMEOUT, expect_error};

const PORT: u16 = 8080;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The payloads of a datagram whose answer is about as large as the network's MTU, and of one that needs many fragments.
const LARGE: [usize; 2] = [1380, 20_000];
/// Linux 7.3 cuts UDP into no fragments below 1,280 bytes, whatever an ICMP error says. They grow by 28 bytes as IPv6.
const NARROWEST_FOR_UDP: u16 = 1308;

fn cluster_without_ipv6(lab: &Lab) -> Result<ExternalNetwork> {
    // Nodes that advertise IPv6 addresses have no others.
    for (node, number) in lab.all_nodes().iter().zip(1..) {
        node.netns().ip(&format!("address replace 198.51.100.{number}/24 dev eth0"))?;
    }
    let external = ExternalNetwork::of(lab)?;
    lab.form_cluster()?;
    let first = &lab.all_nodes()[0];
    first.ctl(&["network", "create", "blue", "--subnet", SUBNETS[0]])?;
    create_service(first, "web", PORT)?;
    first.ctl(&["service", "update", "web", "--health", "none"])?;
    Ok(external)
}

fn listen_on_ipv4(backend: &LabEndpoint) -> Result<EchoServer> {
    EchoServer::start_on(&backend.netns, "a", (Ipv4Addr::UNSPECIFIED, TARGET_PORT).into())
}

fn ipv6_targets(nodes: &[&Node]) -> Vec<(Protocol, SocketAddr)> {
    targets(nodes, PORT).into_iter().filter(|(_, target)| target.is_ipv6()).collect()
}

fn ask(from: &Netns, (protocol, target): (Protocol, SocketAddr), length: usize) -> Result<ServerReply> {
    let question: Vec<u8> = (0..length).map(|n| b'a' + (n * 31 + n / 251) as u8 % 26).collect();
    from.run(|| Conversation::open(protocol, target, REQUEST_TIMEOUT))?.exchange(&question)
}

/// Returns the address that the backend sees.
fn wait_for_answer(from: &Netns, target: (Protocol, SocketAddr), length: usize) -> Result<IpAddr> {
    eventually(&format!("{from} exchanges {length} bytes with {target:?}"), TIMEOUT, || {
        Ok(ask(from, target, length)?.seen.ip().to_canonical())
    })
}

fn is_alias(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if (248..252).contains(&address.octets()[0]))
}

fn wait_until_refused(from: &Netns, target: (Protocol, SocketAddr)) -> Result<()> {
    eventually(&format!("{target:?} refuses {from}"), TIMEOUT, || {
        let error = ask(from, target, 10).err().context("it answers")?;
        let kind = error.root_cause().downcast_ref().map(io::Error::kind);
        ensure!(kind == Some(ErrorKind::ConnectionRefused), "{error:#}");
        Ok(())
    })
}

#[test]
fn a_network_without_ipv6_serves_ipv6_clients_in_xdp() {
    a_network_without_ipv6_serves_ipv6_clients(Hook::Xdp.three_nodes());
}

#[test]
fn a_network_without_ipv6_serves_ipv6_clients_in_tc_over_ipv6() {
    a_network_without_ipv6_serves_ipv6_clients(Hook::Tc.three_nodes().over_ipv6());
}

fn a_network_without_ipv6_serves_ipv6_clients(topology: Topology) {
    Lab::run(topology, |lab| {
        let [n1, n2, _] = lab.nodes();
        let external = cluster_without_ipv6(lab)?;
        let (client, targets) = (external.client(), ipv6_targets(&[n1, n2]));
        let backend = lab.attach(n1, "blue", "a", &["--service", "web"])?;
        let server = listen_on_ipv4(&backend)?;

        let alias = wait_for_answer(client, targets[0], 10)?;
        ensure!(is_alias(alias), "the backend sees {alias}");
        for way in ["direct", "ingress"] {
            n1.ctl(&["service", "update", "web", "--return", way])?;
            for (target, length) in targets.iter().flat_map(|it| [10, LARGE[0], LARGE[1]].map(|n| (*it, n))) {
                ensure!(wait_for_answer(client, target, length)? == alias);
            }
        }
        for target in &targets {
            ensure!(is_alias(wait_for_answer(n2.netns(), *target, 10)?));
        }

        let flows = n1.ctl(&["flow", "ls", "--filter", &format!("address={alias}")])?;
        let visitor = external.address(true).to_string();
        ensure!(flows.contains(&format!(" for {visitor}")) && !flows.contains("(gone)"), "{flows}");
        let traced = n2.ctl(&["trace", &visitor, &targets[1].1.to_string()])?;
        ensure!(traced.contains(&format!("to IPv4, from the alias {alias}")), "{traced}");
        expect_error(n1, &["ban", "add", &alias.to_string()], &["is an alias", "flow ls"])?;

        drop(server);
        targets.iter().try_for_each(|target| wait_until_refused(client, *target))?;

        // The backend must learn from the router's errors that its segments are too large.
        n1.ctl(&["service", "update", "web", "--return", "direct"])?;
        for mtu in [1500, 1300] {
            external.narrow_path(mtu)?;
            for node in [n1, n2] {
                backend.netns.ip("route flush cache")?;
                let target = SocketAddr::new(node.address(true), PORT);
                tcp_transfer_via(client, target, (&backend.netns, TARGET_PORT), 8 << 20)?;
                let route = backend.netns.ip(&format!("route get {alias}"))?;
                ensure!(mtu == 1500 || route.contains("mtu 1272"), "{route}");
            }
        }
        let _server = listen_on_ipv4(&backend)?;
        external.narrow_path(NARROWEST_FOR_UDP)?;
        for target in targets.iter().filter(|(protocol, _)| *protocol == Protocol::Udp) {
            for length in LARGE {
                backend.netns.ip("route flush cache")?;
                wait_for_answer(client, *target, length)?;
            }
        }
        Ok(())
    });
}

#[test]
fn restrictions_judge_the_ipv6_address_of_a_translated_client() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = cluster_without_ipv6(lab)?;
        let (client, targets) = (external.client(), ipv6_targets(&[n1, n2]));
        let backend = lab.attach(n1, "blue", "a", &["--service", "web"])?;
        let _server = listen_on_ipv4(&backend)?;
        let visitor = external.address(true).to_string();
        let expect = |is_served: bool| {
            targets.iter().try_for_each(|target| {
                eventually(&format!("{target:?} serves the client: {is_served}"), TIMEOUT, || {
                    ensure!(ask(client, *target, 10).is_ok() == is_served);
                    Ok(())
                })
            })
        };

        n1.ctl(&[
            "policy",
            "create",
            "web",
            "--for=service=web",
            "--in=248.0.0.0/6",
            "--out=none",
            "--wait",
        ])?;
        expect(false)?;
        n1.ctl(&["policy", "create", "visitor", "--for=service=web", "--in", &visitor, "--wait"])?;
        n1.ctl(&["policy", "rm", "web"])?;
        n1.ctl(&["service", "update", "web", "--allow-from", &visitor])?;
        expect(true)?;

        let mut open = client.run(|| Conversation::open(Protocol::Tcp, targets[1].1, TIMEOUT))?;
        open.exchange(b"hello")?;
        let sockets = || backend.netns.output(Command::new("ss").args(["-Ht", "state", "established"]));
        ensure!(!sockets()?.trim().is_empty());
        n1.ctl(&["ban", "add", "--force", &visitor])?;
        eventually("the ban resets the backend's connection", TIMEOUT, || {
            let sockets = sockets()?;
            ensure!(sockets.trim().is_empty(), "{sockets}");
            Ok(())
        })?;
        expect(false)
    });
}

#[test]
fn a_backend_with_both_families_gets_the_one_that_it_listens_on() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        n1.ctl(&["service", "update", "web", "--health", "none"])?;
        let (client, targets) = (external.client(), ipv6_targets(&[n1, n2]));
        let backend = lab.attach(n1, "blue", "a", &["--service", "web"])?;
        let server = listen_on_ipv4(&backend)?;
        for target in &targets {
            ensure!(is_alias(wait_for_answer(client, *target, 10)?));
        }
        drop(server);
        let _server = EchoServer::start(&backend.netns, "a", TARGET_PORT)?;
        for target in &targets {
            ensure!(wait_for_answer(client, *target, 10)? == external.address(true));
        }
        Ok(())
    });
}

#[test]
fn a_virtual_ipv6_address_refuses_at_once_until_its_port_has_accepted_a_client() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        n1.ctl(&["service", "update", "web", "--health", "none"])?;
        let client = lab.attach(n2, "blue", "client", &[])?;
        let vips = inspect_service(n1, "web")?.service.vips;
        let vip = vips.iter().find(|vip| vip.address.is_ipv6()).context("no IPv6 address")?.address;
        let backends = [attach_backend(lab, n1, "web", "a", "1")?, attach_backend(lab, n2, "web", "b", "1")?];
        let mut seen = BTreeSet::new();
        eventually("both backends serve", TIMEOUT, || {
            seen.insert(ask(&client.netns, (Protocol::Tcp, (vip, TARGET_PORT).into()), 10)?.server);
            ensure!(seen.len() == 2);
            Ok(())
        })?;
        let repeated_syns = |port: u16| -> Result<String> {
            let refused = client.netns.run(|| Conversation::open(Protocol::Tcp, (vip, port).into(), TIMEOUT));
            ensure!(refused.is_err());
            let counters =
                client.netns.output(Command::new("nstat").args(["-asz", "TcpExtTCPSynRetrans"]))?;
            Ok(counters.split_whitespace().nth(2).context("no counter")?.to_owned())
        };

        let (before, after) = (repeated_syns(81)?, repeated_syns(81)?);
        ensure!(before == after, "the client has repeated its SYN: {before}, {after}");
        let _endpoints = backends.map(|backend| backend.endpoint);
        ensure!(repeated_syns(TARGET_PORT)? != after, "the reset of a backend that has stopped was not held");
        Ok(())
    });
}
