//! Ports that are published on one address of a node, and the loopback addresses, on which a node's own processes reach
//! published ports.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting, is_closed};
use overlay_harness::world::add_second_card;
use overlay_harness::{EchoServer, Lab, Netns, Node, eventually};

use super::{Hook, PROTOCOLS, attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// The address that backends see for a process that asked `::1`, where the nodes advertise IPv4 addresses.
const LOOPBACK_CLIENT6: &str = "fd6f:7665:726c:6179::1";

fn on(address: &str) -> SocketAddr {
    SocketAddr::new(address.parse().expect("an address"), PORT)
}

fn wait_until_answered_by(
    client: &Netns,
    source: ExpectedSource,
    (protocol, target): (Protocol, SocketAddr),
    backend: &str,
) -> Result<()> {
    eventually(&format!("{backend} answers {client} at {target} over {protocol}"), TIMEOUT, || {
        let counts = ask_often_expecting(client, source, protocol, target, 4)?;
        ensure!(counts.keys().eq([backend]), "{counts:?}");
        Ok(())
    })
}

/// Two services share a port number, as on a host with two public addresses.
#[test]
fn a_port_on_one_address_is_open_only_there() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, _] = nodes;
        let external = cluster_with_client(lab)?;
        let office = add_second_card(lab, n1)?;
        for router in ["203.0.113.1", "2001:db8:2::1"] {
            office.ip(&format!("route add default via {router}"))?;
        }
        let publish = |name: &str, addresses: [&str; 2]| {
            let ports = addresses.map(|address| format!("{address}:{PORT}:80"));
            let flags = ["--network", "blue", "--publish", &ports[0], "--publish", &ports[1]];
            n1.ctl(&[&["service", "create", name][..], &flags].concat())
        };
        publish("inner", ["203.0.113.1", "[2001:db8:2::1]"])?;
        publish("outer", ["198.51.100.1", "[2001:db8::1]"])?;
        let _backends =
            [attach_backend(lab, n2, "inner", "a", "1")?, attach_backend(lab, n1, "outer", "b", "1")?];
        for (address, backend) in
            [("203.0.113.1", "a"), ("2001:db8:2::1", "a"), ("198.51.100.1", "b"), ("2001:db8::1", "b")]
        {
            wait_until_answered_by(&office, ExpectedSource::Client, (Protocol::Tcp, on(address)), backend)?;
        }
        for closed in ["198.51.100.2", "2001:db8::2"] {
            ensure!(is_closed(external.client(), Protocol::Tcp, on(closed))?, "{closed} is open");
        }
        Ok(())
    });
}

/// In some clouds, a load balancer sends packets on unchanged, and a local route is all that the nodes have of its
/// address.
#[test]
fn ports_are_open_on_addresses_that_only_have_a_local_route() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, _] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n1, "web", "web1", "1")?;
        for address in ["203.0.113.9", "2001:db8:9::9"] {
            let target = on(address);
            n2.netns().ip(&format!("route add local {address} dev eth0"))?;
            external.route_via(target.ip(), n2)?;
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let source = ExpectedSource::Client;
                wait_until_answered_by(external.client(), source, (protocol, target), "web1")?;
            }
        }
        Ok(())
    });
}

#[test]
fn host_processes_reach_published_ports_on_loopback_addresses() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n1, "web", "web1", "1")?;
        for client in [n1, n3] {
            let seen = [("127.0.0.1", client.addr()), ("::1", LOOPBACK_CLIENT6.parse()?)];
            for (protocol, (address, source)) in
                PROTOCOLS.into_iter().flat_map(|protocol| seen.map(|seen| (protocol, seen)))
            {
                let source = ExpectedSource::Address(source);
                wait_until_answered_by(client.netns(), source, (protocol, on(address)), "web1")?;
            }
        }

        // A process that listens on a loopback address itself keeps its clients.
        let own = EchoServer::start_on(n2.netns(), "own", on("127.0.0.1"))?;
        wait_until_answered_by(n2.netns(), ExpectedSource::Client, (Protocol::Tcp, on("127.0.0.1")), "own")?;
        drop(own);
        let source = ExpectedSource::Address(n2.addr());
        wait_until_answered_by(n2.netns(), source, (Protocol::Tcp, on("127.0.0.1")), "web1")?;

        // A port that is published on a loopback address alone is closed for all other hosts.
        n1.ctl(&["service", "create", "local", "--network", "blue", "--publish", "127.0.0.1:8081:80"])?;
        let _local = attach_backend(lab, n1, "local", "local1", "1")?;
        let target = |address| SocketAddr::new(address, PORT + 1);
        let loopback = (Protocol::Tcp, target([127, 0, 0, 1].into()));
        wait_until_answered_by(n3.netns(), ExpectedSource::Address(n3.addr()), loopback, "local1")?;
        ensure!(is_closed(external.client(), Protocol::Tcp, target(n3.addr()))?, "it is open");
        Ok(())
    });
}
