//! The hosts' own programs keep their ports, their clients and their answers, although a service publishes these ports.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ask_often, is_closed};
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Topology, eventually, socket};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends};
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 5432;

#[test]
fn a_host_that_joins_keeps_its_servers_clients_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), keeps_its_clients);
}

#[test]
fn a_host_that_joins_keeps_its_servers_clients_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), keeps_its_clients);
}

fn keeps_its_clients(lab: &Lab) -> Result<()> {
    let (external, [n1, n2, n3]) = (ExternalNetwork::of(lab)?, lab.nodes());
    let token = lab.form_cluster_of(&[n1])?;
    create_network(n1, "blue", &[], &[n1])?;
    create_service(n1, "db", PORT)?;
    create_service(n1, "web", 8080)?;
    let _backends =
        [attach_backend(lab, n1, "db", "cluster", "1")?, attach_backend(lab, n1, "web", "web", "1")?];
    let own = EchoServer::start(n2.netns(), "own", PORT)?;
    n2.start()?;
    n2.join_cluster(&token, n1)?;
    wait_for_backends(&external, &targets(&[n2], 8080), &["web"])?;
    let expect_own = || {
        for client in [external.client(), n2.netns(), n3.netns()] {
            for (protocol, target) in targets(&[n2], PORT) {
                let counts = ask_often(client, protocol, target, 8)?;
                ensure!(counts.keys().eq(["own"]), "{protocol} from {client} to {target}: {counts:?}");
            }
        }
        Ok(())
    };
    expect_own()?;
    wait_for_backends(&external, &targets(&[n1], PORT), &["cluster"])?;

    let allow = |clients| {
        ["db", "web"]
            .into_iter()
            .try_for_each(|it| n1.ctl(&["service", "update", it, "--allow-from", clients]).map(drop))
    };
    allow("203.0.113.0/24")?;
    eventually("the node has the lists", TIMEOUT, || {
        ensure!(is_closed(external.client(), Protocol::Tcp, (n2.addr(), 8080).into())?);
        Ok(())
    })?;
    expect_own()?;
    allow("any")?;

    // The host's server does not listen on a floating IP.
    let floating = SocketAddr::from(([198, 51, 100, 50], PORT));
    n1.ctl(&["address", "create", "front", &floating.ip().to_string()])?;
    eventually("the address moves", 2 * TIMEOUT, || n1.ctl(&["address", "move", "front", n2.name()]))?;
    wait_for_backends(&external, &super::PROTOCOLS.map(|protocol| (protocol, floating)), &["cluster"])?;

    n2.kill()?;
    expect_own()?;
    drop(own);
    wait_for_backends(&external, &targets(&[n2], PORT), &["cluster"])
}

#[test]
fn the_hosts_own_requests_get_their_answers_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), gets_its_answers);
}

#[test]
fn the_hosts_own_requests_get_their_answers_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), gets_its_answers);
}

fn gets_its_answers(lab: &Lab) -> Result<()> {
    let (external, [n1, n2, _]) = (cluster_with_client(lab)?, lab.nodes());
    let leases = [68, 546].map(|port| format!("--publish=published={port},target=80,protocol=udp,mode=host"));
    n1.ctl(&["service", "create", "dhcp", "--network=blue", &leases[0], &leases[1]])?;
    n1.ctl(&["service", "create", "time", "--network=blue", "--publish=123:80/udp"])?;
    let _backends =
        [attach_backend(lab, n2, "dhcp", "dhcp", "1")?, attach_backend(lab, n1, "time", "time", "1")?];
    for (port, backend) in [(68, "dhcp"), (123, "time")] {
        wait_for_backends(&external, &targets(&[n2], port)[2..], &[backend])?;
    }
    for (own, other, ipv6) in [(68, 67, false), (546, 547, true), (123, 123, false), (123, 123, true)] {
        let client = n2.netns().run(|| socket::bind_udp((Ipv6Addr::UNSPECIFIED, own)))?;
        let _server = EchoServer::start(external.client(), "server", other)?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.send_to(b"question", (external.address(ipv6), other))?;
        ensure!(
            socket::retry_on_eintr(&client, || client.recv(&mut [0; 512])).is_ok(),
            "no answer to port {own}"
        );
    }
    Ok(())
}

#[test]
fn a_later_bind_fails_unless_the_process_had_the_port_before() {
    Lab::run(Topology::of(1), |lab| {
        let (external, [node]) = (cluster_with_client(lab)?, lab.nodes());
        let is_taken = |address: IpAddr| {
            let bind = || [TcpListener::bind((address, PORT)).err(), UdpSocket::bind((address, PORT)).err()];
            let errors = node.netns().run(|| Ok(bind()))?;
            anyhow::Ok(errors.map(|error| error.is_some_and(|it| it.kind() == ErrorKind::AddrInUse)))
        };
        create_service(node, "db", PORT)?;
        let _backend = attach_backend(lab, node, "db", "cluster", "1")?;
        let served_by = |name| wait_for_backends(&external, &targets(&[node], PORT), &[name]);
        served_by("cluster")?;
        let any = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        for address in any.into_iter().chain([false, true].map(|ipv6| node.address(ipv6))) {
            ensure!(is_taken(address)? == [true; 2], "{address} is free");
        }
        ensure!(is_taken(Ipv4Addr::LOCALHOST.into())? == [false; 2]);
        expect_quiet(node)?;

        create_service(node, "other", PORT + 1)?;
        node.ctl(&["service", "rm", "other"])?;
        drop(EchoServer::start(node.netns(), "own", PORT + 1)?);

        node.stop()?;
        let own = EchoServer::start(node.netns(), "own", PORT)?;
        node.start()?;
        node.wait_ready(TIMEOUT)?;
        served_by("own")?;

        // As after a boot, the agent starts before the host's server.
        node.stop()?;
        drop(own);
        node.start()?;
        node.wait_ready(TIMEOUT)?;
        let _own = EchoServer::start(node.netns(), "own", PORT)?;
        served_by("own")
    });
}
