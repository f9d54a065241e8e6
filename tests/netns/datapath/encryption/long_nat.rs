//! Workers behind home routers.

use std::fs::OpenOptions;
use std::io::Write as _;

use anyhow::{Context as _, ensure};
use overlay_api::EncryptionState;
use overlay_harness::client::{ExpectedSource, ask_often, ask_often_expecting};
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{ExternalNetwork, Home, Lab, Node, Topology, Tunnel, eventually};

use super::formats::Format;
use super::joining::join;
use super::{Application, PORT, form_encrypted, wait_for_state, wire};
use crate::hints::ports_in;
use crate::services::mesh::{PROTOCOLS, attach_backend, create_service, wait_for_backends};
use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_ping};

#[test]
fn a_worker_at_home_serves_a_rented_servers_port_and_follows_its_public_address() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (mut tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let home = Home::new(lab, 100, true)?;
        home.take_in(lab, n2.name(), n2.netns(), 10)?;
        let remarks = join(n2, &form_encrypted(&[n1])?, n1.addr())?;
        ensure!(remarks.contains("this node is behind NAT"), "{remarks}");
        wait_for_state(&nodes, EncryptionState::On)?;
        let application = Application::deploy(lab, external, nodes)?;
        wire::expect_no_payload(lab, || application.converse())?;
        application.expect_format(n1, Format::Translated)?;
        expect_error(n1, &["node", "promote", "n2"], &["behind NAT"])?;
        expect_error(n1, &["cluster", "encryption", "off"], &["behind NAT", "n2"])?;
        n1.ctl(&["doctor"])?;

        // A process at home asks 127.0.0.1, and the backend is on the server.
        create_service(n1, "api", PORT + 1)?;
        let _api = attach_backend(lab, n1, "api", "api", "1")?;
        let seen = ExpectedSource::Address(n2.status()?.underlay.context("no underlay")?.vtep);
        for protocol in PROTOCOLS {
            eventually("the port answers on loopback", TIMEOUT, || {
                ask_often_expecting(n2.netns(), seen, protocol, ([127, 0, 0, 1], PORT + 1).into(), 4)
            })?;
        }

        let mut address = None;
        application.keeps_connections(|| home.change_address(101).map(|new| address = Some(new)))?;
        eventually("the managers know the new address", 4 * TIMEOUT, || {
            let tunnel = n2.status()?.tunnel.and_then(|tunnel| tunnel.announced).context("no tunnel")?;
            ensure!(
                tunnel.nat.as_ref().and_then(|nat| nat.public).map(|it| it.ip()) == address,
                "{tunnel:?}"
            );
            Ok(())
        })?;

        n2.stop()?;
        tunnels[1].delete()?;
        tunnels[1].start()?;
        n2.start()?;
        wait_for_state(&nodes, EncryptionState::On)?;
        application.converse()?;
        n2.ctl(&["cluster", "leave", "--force"])?;
        let left = n2.netns().ip("rule")? + &n2.netns().ip("address")?;
        ensure!(!left.contains("241.0."), "{left}");
        Ok(())
    });
}

/// n2 and n3 share a router. n4 has a router of its own, and the same private address as n2. So has n5, whose router chooses
/// random ports: only the manager reaches it.
#[test]
fn workers_behind_routers_meet_where_they_can() {
    Lab::run(Topology::of(5), |lab| {
        let nodes @ [n1, n2, n3, n4, n5] = lab.nodes();
        let (_tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let homes = [Home::new(lab, 100, false)?, Home::new(lab, 101, false)?, Home::new(lab, 102, true)?];
        let token = form_encrypted(&[n1])?;
        for (node, home, number) in [(n2, 0, 10), (n3, 0, 11), (n4, 1, 10)] {
            homes[home].take_in(lab, node.name(), node.netns(), number)?;
            join(node, &token, n1.addr())?;
        }
        wait_for_state(&nodes[..4], EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes[..4])?;
        create_service(n1, "web", PORT)?;
        let [a, b, c] = [n2, n3, n4].map(|node| attach_backend(lab, node, "web", node.name(), "1"));
        let (a, b, c) = (a?, b?, c?);
        wait_for_ping(&a.endpoint, &c.endpoint)?;
        wait_for_ping(&a.endpoint, &b.endpoint)?;
        let sent = || {
            homes[0].router().ip("-s -j link show eth0").and_then(|json| {
                serde_json::from_str::<serde_json::Value>(&json)?[0]["stats64"]["tx"]["bytes"]
                    .as_u64()
                    .context("no counter")
            })
        };
        let before = sent()?;
        tcp_transfer(&a.endpoint.netns, &b.endpoint.netns, b.endpoint.ip4(), 5_000_000)?;
        ensure!(sent()? - before < 2_500_000, "neighbours talk through the outside");

        homes[2].take_in(lab, n5.name(), n5.netns(), 10)?;
        join(n5, &token, n1.addr())?;
        eventually("n5 knows the service", TIMEOUT, || n5.ctl(&["service", "inspect", "web"]))?;
        let _d = attach_backend(lab, n5, "web", "n5", "1")?;
        let tcp = |node: &Node| [(overlay_api::model::Protocol::Tcp, (node.addr(), PORT).into())];
        wait_for_backends(&external, &tcp(n1), &["n2", "n3", "n4", "n5"])?;
        eventually("doctor names the nodes that cannot meet", 6 * TIMEOUT, || {
            let said = String::from_utf8(n1.ctl_output(&["doctor"])?.stdout)?;
            ensure!(said.contains("n5") && said.contains("behind NAT") && !said.contains("4789"), "{said}");
            Ok(())
        })?;
        let service = n2.ctl(&["service", "inspect", "web"])?;
        let vips: serde_json::Value = serde_json::from_str(&service)?;
        let vip: std::net::IpAddr = vips[0]["vips"][0]["address"].as_str().context(service)?.parse()?;
        let caller = lab.attach(n2, "blue", "caller", &[])?;
        eventually("no client of n2 is sent to n5", 2 * TIMEOUT, || {
            let counts = ask_often(&caller.netns, overlay_api::model::Protocol::Tcp, (vip, 80).into(), 64)?;
            ensure!(counts.keys().eq(["n2", "n3", "n4"]), "{counts:?}");
            Ok(())
        })
    });
}

/// n1 and n2 share a router, which forwards Overlay's ports to n1. The router of n3 forwards nothing.
#[test]
fn the_neighbour_of_a_manager_at_home_meets_other_homes() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let (_tunnels, _external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let homes = [Home::new(lab, 100, false)?, Home::new(lab, 101, false)?];
        for (node, home, number) in [(n1, 0, 10), (n2, 0, 11), (n3, 1, 20)] {
            homes[home].take_in(lab, node.name(), node.netns(), number)?;
        }
        homes[0].forward(&ports_in("TCP 2377, UDP and TCP 7946, UDP 7945"), 10)?;
        writeln!(OpenOptions::new().append(true).open(n2.config())?, "tunnel_port = 7944")?;
        let public = homes[0].address().to_string();
        n1.start()?;
        let token = n1.ctl(&[
            "cluster",
            "init",
            "--encrypt",
            "-q",
            "--advertise-addr",
            &public,
            "--listen-addr",
            "eth0",
        ])?;
        for node in [n2, n3] {
            let remarks = join(node, &token, &public)?;
            ensure!(remarks.contains("this node is behind NAT"), "{remarks}");
        }
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes)?;
        attach_each(lab, "blue", nodes).map(drop)
    });
}
