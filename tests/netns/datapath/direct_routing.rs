//! Between nodes with the setting `direct_routing`, containers' busy TCP crosses the LAN as plain IP, while that works.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use overlay_abi::direct_routing::hop_limit::ON_LINK;
use overlay_api::StatusReport;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ask_often, is_closed};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{
    EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, Tunnel, eventually,
};
use socket2::{Domain, SockRef, Socket, Type};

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

/// A stream that never pauses, from one container to another one.
struct Flood {
    received: Arc<AtomicUsize>,
    sender: TcpStream,
}

impl Flood {
    fn start(from: &LabEndpoint, to: &LabEndpoint, address: IpAddr) -> Result<Self> {
        let listener = to.netns.run(|| Ok(TcpListener::bind((address, 0))?))?;
        let target = listener.local_addr()?;
        let sender = eventually("it connects", TIMEOUT, || {
            from.netns.run(|| Ok(TcpStream::connect_timeout(&target, TIMEOUT)?))
        })?;
        let (mut writer, mut reader) = (sender.try_clone()?, listener.accept()?.0);
        // About 4 MB a second leave the machine to other labs.
        SockRef::from(&writer).set_send_buffer_size(1 << 16)?;
        reader.set_read_timeout(Some(4 * TIMEOUT))?;
        thread::spawn(move || {
            while writer.write_all(&[0x5a; 1 << 15]).is_ok() {
                thread::sleep(Duration::from_millis(8));
            }
        });
        let received = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&received);
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(bytes @ 1..) = reader.read(&mut buffer) {
                counted.fetch_add(bytes, Ordering::Relaxed);
            }
        });
        Ok(Self { received, sender })
    }

    /// Waits until more has arrived than any buffer holds.
    fn goes_on(&self) -> Result<()> {
        let before = self.received.load(Ordering::Relaxed);
        eventually("the stream goes on", 2 * TIMEOUT, || {
            ensure!(self.received.load(Ordering::Relaxed) > before + BYTES / 2);
            Ok(())
        })
    }

    fn expect_direct(&self, lab: &Lab) -> Result<()> {
        eventually("the stream is plain", 4 * TIMEOUT, || {
            ensure!(plain_bytes(lab, || self.goes_on())? > BYTES / 4);
            Ok(())
        })
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        drop(self.sender.shutdown(Shutdown::Both));
    }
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
        ensure!(plain_bytes(lab, || ask_often(&a.netns, Protocol::Tcp, echo, 8).map(drop))? == 0);

        n1.ctl(&["policy", "create", "b", "--for=name=n2", "--in=name=n1 port 81", "--wait"])?;
        expect_direct(lab, a, b, b.ip4())?;
        ensure!(is_closed(&a.netns, Protocol::Tcp, echo)?, "the receiver's policy does not hold");
        Ok(())
    });
}

#[test]
fn a_connection_returns_to_vxlan_when_the_lan_drops_foreign_addresses_also_without_agents() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], nodes) = (&two_containers(lab)?, lab.nodes::<2>());
        nodes.into_iter().try_for_each(Node::kill)?;
        for (address, rule) in [(b.ip4(), "drop"), (b.ip6(), "iifname n2 drop")] {
            let flood = Flood::start(a, b, address)?;
            flood.expect_direct(lab)?;
            on_switch(lab, rule)?;
            (0..6).try_for_each(|_| flood.goes_on()).context(rule)?;
        }
        Ok(())
    });
}

/// The probes pass such a firewall.
#[test]
fn a_lan_that_admits_only_the_data_port_breaks_no_connection() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], [n1, _]) = (&two_containers(lab)?, lab.nodes());
        let _server = EchoServer::start(&b.netns, "b", 80)?;
        let flood = Flood::start(a, b, b.ip4())?;
        flood.expect_direct(lab)?;
        on_switch(lab, "tcp dport != 4789 drop")?;
        flood.goes_on()?;
        ask_often(&a.netns, Protocol::Tcp, SocketAddr::new(b.ip4(), 80), 39)?;
        (0..4).try_for_each(|_| stream(a, b, b.ip4()).and(stream(a, b, b.ip6())))?;
        expect_way(n1, "VXLAN to n2: a connection has lost its segments")
    });
}

#[test]
fn the_hosts_keep_their_own_tcp_between_the_addresses_of_two_containers() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], [n1, n2]) = (&two_containers(lab)?, lab.nodes());
        let flood = Flood::start(a, b, b.ip4())?;
        for (node, container) in [(n1, a), (n2, b)] {
            node.netns().ip(&format!("address add {}/24 dev eth0", container.ip4()))?;
        }
        flood.expect_direct(lab)?;
        tcp_transfer_via(
            n1.netns(),
            SocketAddr::new(b.ip4(), STREAM_PORT),
            (n2.netns(), STREAM_PORT),
            BYTES,
        )?;
        flood.expect_direct(lab)
    });
}

/// With `br_netfilter`, a rule that forwards a port would also take the containers' segments.
#[test]
fn a_node_on_a_bridge_stays_in_vxlan() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        n2.netns().ip_batch(&format!(
            "link add vmbr0 up type bridge\nlink set eth0 master vmbr0\naddress flush dev eth0\naddress add {}/24 dev vmbr0",
            n2.addr()
        ))?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = &attach_each(lab, "blue", nodes)?;
        expect_way(n2, "VXLAN to n1: a bridge")?;
        expect_way(n1, "VXLAN to n2: the other end lacks the setting direct_routing, or uses a bridge")?;
        expect_vxlan(lab, a, b).and(expect_vxlan(lab, b, a))
    });
}

#[test]
fn a_host_that_routes_and_loses_its_programs_sends_no_segment_to_its_router() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let (_external, [_, n2]) = (ExternalNetwork::of(lab)?, lab.nodes());
        n2.netns().sysctl("net.ipv4.ip_forward", "1")?;
        let [a, b] = &two_containers(lab)?;
        let (v4, chain) = (SUBNETS[0], |hook| format!("chain {hook} {{ type filter hook {hook} priority 0;"));
        let (arrives, leaves) = (chain("prerouting"), chain("postrouting"));
        nft(
            n2.netns(),
            &format!("table ip arrived {{ {arrives} ip daddr {v4} ip length > 99 counter; }}; }}"),
        )?;
        nft(n2.netns(), &format!("table ip left {{ {leaves} ip daddr {v4} ip length > 99 counter; }}; }}"))?;
        let flood = Flood::start(a, b, b.ip4())?;
        flood.expect_direct(lab)?;
        n2.kill()?;
        if fs::remove_file(n2.bpf_dir().join("links/tc_underlay:eth0")).is_err() {
            // Older kernels have filters in place of links.
            n2.netns().output(Command::new("tc").args(["filter", "del", "dev", "eth0", "ingress"]))?;
        }
        eventually("segments reach the host", TIMEOUT, || {
            ensure!(!nft(n2.netns(), "list table ip arrived")?.contains("packets 0 "));
            Ok(())
        })?;
        let left = nft(n2.netns(), "list table ip left")?;
        ensure!(left.contains("packets 0 "), "{left}");
        Ok(())
    });
}

#[test]
fn a_node_that_loses_the_setting_takes_the_last_plain_segments() {
    Lab::run(Topology::of(2).config(SETTING), |lab| {
        let ([a, b], [_, n2]) = (&two_containers(lab)?, lab.nodes());
        let stray = format!("type filter hook prerouting priority raw; ip daddr {} counter;", SUBNETS[0]);
        nft(n2.netns(), &format!("table ip stray {{ chain in {{ {stray} }}; }}"))?;
        let flood = Flood::start(a, b, b.ip4())?;
        flood.expect_direct(lab)?;
        n2.stop()?;
        fs::write(n2.config(), fs::read_to_string(n2.config())?.replace(SETTING, ""))?;
        n2.start().and(n2.wait_ready(TIMEOUT))?;
        eventually("all is in VXLAN", 2 * TIMEOUT, || {
            ensure!(plain_bytes(lab, || flood.goes_on())? == 0);
            Ok(())
        })?;
        let stray = nft(n2.netns(), "list table ip stray")?;
        ensure!(stray.contains("packets 0 "), "{stray}");
        Ok(())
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
        let floods = [Flood::start(a, b, b.ip4())?, Flood::start(&c, &d, b.ip4())?];
        floods[0].expect_direct(lab)?;
        floods.iter().try_for_each(|flood| flood.goes_on().and(talk()))?;
        drop(floods);
        turn(&nodes, true)?;
        expect_vxlan(lab, a, b).and(talk())?;
        expect_way(n1, "the cluster is encrypted")
    });
}

/// Sends a SYN between two containers' addresses from a host's own network stack, as a router or a container on a bridge would.
fn forge(from: &Netns, [a, b]: [&LabEndpoint; 2], via: IpAddr, port: u16) -> Result<()> {
    let (IpAddr::V4(source), IpAddr::V4(destination)) = (a.ip4(), b.ip4()) else { unreachable!() };
    let mut packet = Vec::new();
    PacketBuilder::ipv4(source.octets(), destination.octets(), ON_LINK)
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
            ensure!(sent("tcp port 81")? > 20);
            Ok(())
        })?;
        expect_way(n1, "direct to n2: the latest probes have passed in both directions")
    });
}
