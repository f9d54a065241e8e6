//! Between nodes with the setting `direct_routing`, containers' TCP crosses the LAN as plain IP, while probes show that it can.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use overlay_api::StatusReport;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ask_often, is_closed};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{
    EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, ProbeMesh, Topology, Tunnel, eventually,
};
use socket2::{Domain, Socket, Type};

use super::encryption::turn;
use crate::services::commands::inspect_service;
use crate::steps::{SUBNETS, TIMEOUT, attach_each, create_network};

const SETTING: &str = "direct_routing = true\n";
const BYTES: usize = 2 << 20;
const STREAM_PORT: u16 = 81;

fn nft(netns: &Netns, rules: &str) -> Result<String> {
    netns.output(Command::new("nft").arg(rules))
}

/// Gives the switch a rule for packets from containers' addresses, in place of the former one.
fn on_switch(lab: &Lab, rule: &str) -> Result<()> {
    let [v4, v6] = SUBNETS;
    let rules = format!("ip saddr {v4} {rule}; ip6 saddr {v6} {rule};");
    let table = format!("counter plain {{ }}; chain lan {{ type filter hook forward priority 0; {rules} }};");
    nft(
        lab.switch()?,
        &format!("add table bridge lan; delete table bridge lan; table bridge lan {{ {table} }}"),
    )
    .map(drop)
}

/// The bytes of containers' packets, without the probes, that pass the switch as plain IP during `traffic`.
fn plain_bytes(lab: &Lab, traffic: impl FnOnce() -> Result<()>) -> Result<usize> {
    on_switch(lab, "th dport != 4789 counter name plain")?;
    traffic()?;
    let listed = nft(lab.switch()?, "list counter bridge lan plain")?;
    Ok(listed.split_whitespace().skip_while(|word| *word != "bytes").nth(1).context("no counter")?.parse()?)
}

fn stream(from: &LabEndpoint, to: &LabEndpoint, address: IpAddr) -> Result<()> {
    tcp_transfer_via(&from.netns, SocketAddr::new(address, STREAM_PORT), (&to.netns, STREAM_PORT), BYTES)
}

/// Waits until nearly all of a stream goes without VXLAN. No stream may fail meanwhile.
fn expect_direct(lab: &Lab, from: &LabEndpoint, to: &LabEndpoint, address: IpAddr) -> Result<()> {
    eventually(&format!("a stream to {address} is plain"), TIMEOUT, || {
        let plain = plain_bytes(lab, || stream(from, to, address));
        ensure!(plain.as_ref().map_or(true, |bytes| *bytes > BYTES * 9 / 10), "{plain:?}");
        Ok(plain)
    })?
    .map(drop)
}

fn expect_vxlan(lab: &Lab, from: &LabEndpoint, to: &LabEndpoint) -> Result<()> {
    let plain =
        plain_bytes(lab, || [to.ip4(), to.ip6()].into_iter().try_for_each(|ip| stream(from, to, ip)))?;
    ensure!(plain == 0, "{plain} bytes went without VXLAN");
    Ok(())
}

fn expect_way(node: &Node, line: &str) -> Result<()> {
    eventually(line, TIMEOUT, || {
        let status = node.ctl(&["status"])?;
        ensure!(status.contains(line), "{status}");
        Ok(())
    })
}

fn two_containers(lab: &Lab) -> Result<[LabEndpoint; 2]> {
    let nodes @ [n1, _] = lab.nodes();
    lab.form_cluster()?;
    create_network(n1, "blue", &[], &nodes)?;
    let ends @ [a, b] = &attach_each(lab, "blue", nodes)?;
    [b.ip4(), b.ip6()].into_iter().try_for_each(|address| expect_direct(lab, a, b, address))?;
    Ok(ends.clone())
}

#[test]
fn tcp_is_plain_between_nodes_with_the_setting_and_policies_hold() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        for node in [n1, n2] {
            fs::write(node.config(), SETTING.to_owned() + &fs::read_to_string(node.config())?)?;
        }
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        expect_way(n1, "VXLAN to n2: no probe has left yet")?;
        n1.ctl(&["service", "create", "store", "--network=blue", "--health=none"])?;
        let [a, b, c] = &attach_each(lab, "blue", nodes)?;
        let store = lab.attach(n2, "blue", "store1", &["--service=store"])?;
        let _servers = [EchoServer::start(&b.netns, "b", 80)?, EchoServer::start(&store.netns, "store", 80)?];
        let vips = inspect_service(n1, "store")?.service.vips;
        eventually("the backend is known", TIMEOUT, || {
            ask_often(&a.netns, Protocol::Tcp, SocketAddr::new(vips[0].address, 80), 1)
        })?;
        [b.ip4(), b.ip6()].into_iter().try_for_each(|address| expect_direct(lab, a, b, address))?;
        vips.iter().try_for_each(|vip| expect_direct(lab, a, &store, vip.address))?;
        expect_vxlan(lab, a, c).and(expect_vxlan(lab, c, a))?;
        let echo = SocketAddr::new(b.ip4(), 80);
        ensure!(plain_bytes(lab, || ask_often(&a.netns, Protocol::Udp, echo, 8).map(drop))? == 0);

        expect_way(n1, "direct to n2: the latest probes have passed in both directions")?;
        expect_way(n1, "VXLAN to n3: the other end lacks the setting")?;
        ensure!(n3.ctl_json::<StatusReport>(&["status"])?.ways.is_none());
        let trace = |target: &str| Ok(String::from_utf8(n1.ctl_output(&["trace", "n1", target])?.stdout)?);
        eventually("trace follows a plain SYN", 2 * TIMEOUT, || {
            let _connection = ask_often(&a.netns, Protocol::Tcp, echo, 1)?;
            let text: Result<String> = trace("n2:80");
            let steps = ["sends it to n2 by direct routing", "n2 receives it from n1", "has the reply"];
            ensure!(text.as_ref().is_ok_and(|text| steps.iter().all(|step| text.contains(step))), "{text:?}");
            Ok(())
        })?;
        ensure!(trace("n3:80")?.contains("in VXLAN, because the other end lacks the setting"));

        n1.ctl(&["policy", "create", "b", "--for=name=n2", "--in=name=n1 port 81", "--wait"])?;
        expect_direct(lab, a, b, b.ip4())?;
        ensure!(is_closed(&a.netns, Protocol::Tcp, echo)?, "the receiver's policy does not hold");
        Ok(())
    });
}

#[test]
fn a_connection_returns_to_vxlan_when_the_lan_drops_foreign_addresses_also_without_agents() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], nodes @ [n1, _]) = (&two_containers(lab)?, lab.nodes());
        let _server = EchoServer::start(&b.netns, "b", 80)?;
        let open = |ip| a.netns.run(|| Conversation::open(Protocol::Tcp, SocketAddr::new(ip, 80), TIMEOUT));
        let mut connections = [open(b.ip4())?, open(b.ip6())?];
        let mut talk = || connections.iter_mut().try_for_each(|it| it.ask(b"who?").map(drop));
        let mut cut = |rule: &str| {
            eventually("both connections are plain", TIMEOUT, || {
                ensure!(plain_bytes(lab, &mut talk)? >= 2 * (2 * 60));
                Ok(())
            })?;
            on_switch(lab, rule)?;
            talk().with_context(|| rule.to_owned())
        };
        cut("drop")?;
        eventually("status has the reason", TIMEOUT, || {
            stream(a, b, b.ip4()).and(stream(a, b, b.ip6()))?;
            ensure!(n1.ctl(&["status"])?.contains("VXLAN to n2: the probes fail"));
            Ok(())
        })?;
        nodes.into_iter().try_for_each(Node::kill)?;
        ["drop", "iifname n1 drop", "iifname n2 drop"].into_iter().try_for_each(cut)
    });
}

#[test]
fn a_node_that_loses_the_setting_takes_the_last_plain_segments_and_forwards_none() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let (_external, [_, n2]) = (ExternalNetwork::of(lab)?, lab.nodes());
        n2.netns().sysctl("net.ipv4.ip_forward", "1")?;
        let [a, b] = &two_containers(lab)?;
        let stray = format!("type filter hook prerouting priority raw; ip daddr {} counter;", SUBNETS[0]);
        nft(n2.netns(), &format!("table ip stray {{ chain in {{ {stray} }}; }}"))?;
        let traffic = ProbeMesh::start(&[a, b])?;
        n2.stop()?;
        fs::write(n2.config(), fs::read_to_string(n2.config())?.replace(SETTING, ""))?;
        n2.start().and(n2.wait_ready(TIMEOUT))?;
        eventually("all is in VXLAN", TIMEOUT, || {
            ensure!(plain_bytes(lab, || traffic.wait_for_traffic())? == 0);
            Ok(())
        })?;
        let stray = nft(n2.netns(), "list table ip stray")?;
        ensure!(stray.contains("packets 0 "), "{stray}");
        traffic.stop().map(drop)
    });
}

/// Such a firewall would drop the rest of a connection that has begun in VXLAN. Proxmox has it on its bridges.
#[test]
fn a_stateful_firewall_on_the_bridge_keeps_tcp_in_vxlan() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], switch) = (&two_containers(lab)?, lab.switch()?);
        let _server = EchoServer::start(&b.netns, "b", 80)?;
        let mut open =
            a.netns.run(|| Conversation::open(Protocol::Tcp, SocketAddr::new(b.ip4(), 80), TIMEOUT))?;
        for family in ["iptables", "ip6tables"] {
            switch.sysctl(&format!("net.bridge.bridge-nf-call-{family}"), "1")?;
        }
        for rule in ["ct state invalid drop", "ct state new tcp flags != syn drop"] {
            let chain = format!("chain forward {{ type filter hook forward priority 0; {rule}; }};");
            nft(switch, &format!("add table inet fw; delete table inet fw; table inet fw {{ {chain} }}"))?;
            eventually("the proof has ended", 2 * TIMEOUT, || expect_vxlan(lab, a, b)).context(rule)?;
            let end = Instant::now() + Duration::from_millis(1500);
            while Instant::now() < end {
                expect_vxlan(lab, a, b).and(open.ask(b"who?").map(drop)).context(rule)?;
            }
        }
        Ok(())
    });
}

#[test]
fn the_same_addresses_in_another_network_stay_apart_and_encryption_ends_plain_tcp() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        let ([a, b], nodes @ [n1, n2]) = (&two_containers(lab)?, lab.nodes());
        create_network(n1, "red", &["--allow-overlap"], &nodes)?;
        let twin =
            |node, name, of: &LabEndpoint| lab.attach(node, "red", name, &["--ip", &of.ip4().to_string()]);
        let (c, d) = (twin(n1, "c", a)?, twin(n2, "d", b)?);
        let _servers = [EchoServer::start(&b.netns, "blue", 80)?, EchoServer::start(&d.netns, "red", 80)?];
        let open = |from: &LabEndpoint| {
            let target = SocketAddr::new(b.ip4(), 80);
            eventually("it connects", TIMEOUT, || {
                from.netns.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT))
            })
        };
        let (mut blue, mut red) = (open(a)?, open(&c)?);
        let mut talk = || {
            ensure!([blue.ask(b"who?")?, red.ask(b"who?")?] == ["blue", "red"]);
            Ok(())
        };
        eventually("one of both is plain", TIMEOUT, || {
            let plain = plain_bytes(lab, || (0..100).try_for_each(|_| talk()));
            ensure!(!matches!(plain, Ok(0)));
            Ok(plain)
        })??;
        turn(&nodes, true)?;
        expect_vxlan(lab, a, b).and(talk())?;
        expect_way(n1, "the cluster is encrypted")
    });
}

/// Sends a SYN between two containers' addresses from a host's own network stack, as a router or a container on a bridge would.
fn forge(from: &Netns, [a, b]: [&LabEndpoint; 2], via: IpAddr, port: u16) -> Result<()> {
    let (IpAddr::V4(source), IpAddr::V4(destination)) = (a.ip4(), b.ip4()) else { unreachable!() };
    let mut packet = Vec::new();
    PacketBuilder::ipv4(source.octets(), destination.octets(), 64)
        .tcp(port, 80, 1, 1000)
        .syn()
        .write(&mut packet, &[])?;
    from.ip(&format!("route replace {destination} via {via}"))?;
    from.run(|| {
        let socket =
            Socket::new(Domain::IPV4, Type::from(nix::libc::SOCK_RAW), Some(nix::libc::IPPROTO_RAW.into()))?;
        // The sender may learn that a program has dropped the packet.
        drop(socket.send_to(&packet, &SocketAddr::new(b.ip4(), 0).into()));
        Ok(())
    })
}

#[test]
fn neither_a_router_nor_the_peers_own_stack_can_send_for_a_container() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let router = ExternalNetwork::of(lab)?;
        let ([a, b], [n1, n2]) = (&two_containers(lab)?, lab.nodes());
        nft(
            &b.netns,
            "table ip seen { chain in { type filter hook input priority 0; tcp sport 7001-7002 counter; }; }",
        )?;
        eventually("the guard counts the forgery", TIMEOUT, || {
            expect_direct(lab, a, b, b.ip4())?;
            forge(router.router(), [a, b], n2.addr(), 7001).and(forge(
                n1.netns(),
                [a, b],
                n2.addr(),
                7002,
            ))?;
            ensure!(n1.status()?.drops.contains_key("foreign_sender"));
            Ok(())
        })?;
        stream(a, b, b.ip4())?;
        let seen = nft(&b.netns, "list table ip seen")?;
        ensure!(seen.contains("packets 0 "), "{seen}");
        Ok(())
    });
}

#[cfg(feature = "kernels")]
#[test]
fn streams_are_plain_on_network_cards() {
    Lab::run(Topology::of(3).config(SETTING), |lab| {
        let (_external, nodes @ [n1, ..]) = (overlay_harness::World::Cards.prepare(lab)?, lab.nodes::<3>());
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b, _] = &attach_each(lab, "blue", nodes)?;
        // The cards share a hub, so the switch forwards nothing that it could count.
        let sent = |filter| {
            let capture = overlay_harness::Capture::start(
                n1.netns(),
                "eth0",
                filter,
                &lab.folder().join("plain.pcap"),
            )?;
            [b.ip4(), b.ip6()].into_iter().try_for_each(|address| stream(a, b, address))?;
            anyhow::Ok(capture.stop()?.len())
        };
        eventually("the streams are plain", 3 * TIMEOUT, || {
            ensure!(sent("tcp src port 81")? > 20);
            Ok(())
        })?;
        expect_way(n1, "direct to n2: the latest probes have passed in both directions")
    });
}
