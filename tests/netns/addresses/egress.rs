//! Floating addresses as the source of what containers send to the outside.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;

use anyhow::{Result, ensure};
use etherparse::TcpHeader;
use overlay_api::model::Protocol;
use overlay_api::{ListedService, TraceReport};
use overlay_harness::client::{Conversation, ExpectedSource, is_closed};
use overlay_harness::firewall::{enable_ufw, load_nftables};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::{Capture, EchoServer, ExternalNetwork, Lab, Netns, Node, Topology, World, eventually};
use socket2::{Domain, Socket, Type};

use super::connections::{Connection, Fate, expect};
use super::lan::{CREATE, IPS};
use super::{Site, others, wait_for_finding, wait_for_holder};
use crate::steps::{TIMEOUT, create_network, expect_error};

pub(super) const LABEL: [&str; 2] = ["--label", "overlay.egress=front"];
const PORT: u16 = 443;
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// A server outside, and a record of what reaches it from other addresses than the egress IP.
pub(super) struct Partner<'a> {
    external: &'a ExternalNetwork,
    allowed: [IpAddr; 2],
    strangers: Capture,
    _server: EchoServer,
}

impl<'a> Partner<'a> {
    pub(super) fn start(lab: &Lab, external: &'a ExternalNetwork, [v4, v6]: [&str; 2]) -> Result<Self> {
        let (filter, file) =
            (format!("dst port {PORT} and not src {v4} and not src {v6}"), lab.folder().join("partner"));
        Ok(Self {
            external,
            allowed: [v4.parse()?, v6.parse()?],
            strangers: Capture::start(external.client(), "eth0", &filter, &file)?,
            _server: EchoServer::start(external.client(), "partner", PORT)?,
        })
    }

    fn targets(&self) -> impl Iterator<Item = (Protocol, SocketAddr, IpAddr)> {
        let target = |source: IpAddr| SocketAddr::new(self.external.address(source.is_ipv6()), PORT);
        self.allowed
            .into_iter()
            .flat_map(move |source| PROTOCOLS.map(|protocol| (protocol, target(source), source)))
    }

    /// The first attempt works.
    fn serves(&self, client: &Netns) -> Result<()> {
        self.targets().try_for_each(|(protocol, target, source)| {
            let conversation = client.run(|| Conversation::open(protocol, target, TIMEOUT / 5))?;
            conversation.expecting(ExpectedSource::Address(source)).exchange(&[b'x'; 1000]).map(drop)
        })
    }

    pub(super) fn comes_to_serve(&self, client: &Netns) -> Result<()> {
        eventually(&format!("the partner serves {client}"), 3 * TIMEOUT, || self.serves(client))
    }

    fn is_out_of_reach(&self, client: &Netns) -> Result<()> {
        self.targets().try_for_each(|(protocol, target, _)| {
            ensure!(is_closed(client, protocol, target)?, "{client} reaches {target}");
            Ok(())
        })
    }

    /// Pings, large datagrams and large streams pass in both directions.
    pub(super) fn carries_everything(&self, client: &Netns) -> Result<()> {
        self.comes_to_serve(client)?;
        for (protocol, target, _) in self.targets() {
            if protocol == Protocol::Tcp {
                Ping::to(target.ip()).all_answered(client)?;
                tcp_transfer(client, self.external.client(), target.ip(), 3_000_017)?;
            }
            // A first large datagram may only teach the path's MTU.
            let exchange =
                || client.run(|| Conversation::open(protocol, target, TIMEOUT / 10))?.exchange(&[b'x'; 5000]);
            eventually(&format!("large messages of {protocol} pass to {target}"), TIMEOUT, exchange)?;
        }
        Ok(())
    }

    pub(super) fn has_seen_no_stranger(self) -> Result<()> {
        let frames = self.strangers.stop()?;
        ensure!(
            frames.is_empty(),
            "{} packets had another source; the first: {:02x?}",
            frames.len(),
            frames[0]
        );
        Ok(())
    }
}

#[test]
fn a_partner_sees_one_address_from_a_containers_first_packet_and_across_a_failover() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, ..], site) = (lab.nodes::<3>(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        expect_error(n1, &["service", "update", "web", "--egress", "front"], &["no floating IP"])?;
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        let [one, other] = others(lab, holder)[..] else { unreachable!() };
        n1.ctl(&["service", "update", "web", "--egress", "front"])?;
        expect_error(n1, &["address", "rm", "front"], &["the service web leaves from"])?;
        let backend = lab.attach(one, "blue", "backend", &["--service", "web"])?;
        partner.carries_everything(&backend.netns)?;

        let (near, far) =
            (lab.attach(holder, "blue", "near", &LABEL)?, lab.attach(other, "blue", "far", &LABEL)?);
        partner.serves(&far.netns)?;
        partner.carries_everything(&near.netns)?;
        // The container's own host, and the ports of the address, are as they were.
        Ping::to(other.addr()).all_answered(&far.netns)?;
        let _of_holder = EchoServer::start(holder.netns(), "holder", 2222)?;
        for (protocol, _, ip) in partner.targets() {
            Ping::to(ip).all_answered(site.external.client())?;
            ensure!(
                is_closed(site.external.client(), protocol, (ip, 2222).into())?,
                "{ip} leads into the holder"
            );
        }

        lab.disconnect(holder)?;
        [&backend, &far].iter().try_for_each(|it| partner.comes_to_serve(&it.netns))?;
        lab.reconnect(holder)?;
        partner.comes_to_serve(&near.netns)?;
        partner.has_seen_no_stranger()
    });
}

#[cfg(feature = "long")]
#[test]
fn a_connection_outlasts_the_expiry_and_the_return_of_its_worker() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], site) = (lab.nodes(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&[&CREATE[..], &["--constraint=node.role==manager"]].concat())?;
        n1.ctl(&["node", "update", "n2", "--label-add", "overlay.ephemeral=10s"])?;
        let client = lab.attach(n2, "blue", "client", &LABEL)?.netns;
        partner.comes_to_serve(&client)?;
        let target = SocketAddr::new(site.external.address(false), PORT);
        let mut conversation = client.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT))?;
        conversation.exchange(b"before")?;
        crate::steps::wait_for_log(n2, "stored the ticket", 1)?;

        lab.disconnect(n2)?;
        eventually("n2 expires", 3 * TIMEOUT, || {
            ensure!(n1.node_rows()?.len() == 1);
            Ok(())
        })?;
        lab.reconnect(n2)?;
        crate::steps::wait_for_log(n2, "has accepted this node again", 1)?;
        partner.comes_to_serve(&client)?;
        conversation.exchange(b"after")?;
        partner.has_seen_no_stranger()
    });
}

/// Only the holder serves a port of its host, so it takes the address back at once, and never finds itself without it.
#[cfg(feature = "long")]
#[test]
fn a_connection_outlasts_the_time_in_which_its_holder_was_cut_off() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, n2, n3], site) = (lab.nodes(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&[
            "service",
            "create",
            "own",
            "--network=blue",
            "--health=none",
            "--publish=mode=host,published=90,target=80",
        ])?;
        let _backend = lab.attach(n3, "blue", "own1", &["--service", "own"])?;
        n1.ctl(&CREATE)?;
        let is_held_by_n3 = |expected: bool| {
            eventually(&format!("it is {expected} that n3 has the address"), 3 * TIMEOUT, || {
                let nodes = super::front(n2)?.nodes;
                ensure!(nodes.len() == 1 && (nodes[0] == "n3") == expected, "{nodes:?}");
                Ok(())
            })
        };
        is_held_by_n3(true)?;
        let client = lab.attach(n2, "blue", "client", &LABEL)?.netns;
        partner.comes_to_serve(&client)?;
        let open = |(protocol, target, _)| client.run(|| Conversation::open(protocol, target, TIMEOUT));
        let mut conversations =
            partner.targets().filter(|it| it.0 == Protocol::Tcp).map(open).collect::<Result<Vec<_>>>()?;
        let mut converse =
            || conversations.iter_mut().try_for_each(|it| it.exchange(&[b'x'; 1000]).map(drop));
        converse()?;

        let nft = |rules: &str| lab.switch()?.output(Command::new("nft").arg(rules));
        nft("table bridge fault {\nchain forward {\ntype filter hook forward priority 0\n\
             iifname n3 oifname { n1, n2 } drop\niifname { n1, n2 } oifname n3 drop\n}\n}")?;
        is_held_by_n3(false)?;
        (0..100).try_for_each(|_| converse())?;
        nft("delete table bridge fault")?;
        is_held_by_n3(true)?;
        partner.comes_to_serve(&client)?;
        converse()?;
        partner.has_seen_no_stranger()
    });
}

/// During a move, the former holder gets acknowledgements of bytes that it has never seen. Its own address is the control.
#[test]
fn the_holder_answers_no_invalid_segment_with_a_reset() {
    Lab::run(Topology::of(1), |lab| {
        let ([n1], site) = (lab.nodes(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&CREATE)?;
        partner.comes_to_serve(&lab.attach(n1, "blue", "near", &LABEL)?.netns)?;
        let (client, IpAddr::V6(from)) = (site.external.client(), site.external.address(true)) else {
            unreachable!()
        };
        let socket =
            client.run(|| Ok(Socket::new(Domain::IPV6, Type::RAW, Some(socket2::Protocol::TCP))?))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        for (port, to) in [(1, IPS[1].parse()?), (2, n1.address(true))] {
            let IpAddr::V6(to) = to else { unreachable!() };
            let mut stray = TcpHeader::new(PORT + 1, port, 12_345, 0);
            stray.fin = true;
            stray.checksum = stray.calc_checksum_ipv6_raw(from.octets(), to.octets(), &[])?;
            socket.send_to(&stray.to_bytes(), &SocketAddr::from((to, 0)).into())?;
        }
        let mut segment = [0; 1500];
        loop {
            let length = (&socket).read(&mut segment)?;
            let (answer, _) = TcpHeader::from_slice(&segment[..length])?;
            ensure!(answer.source_port != 1, "the egress IP has answered: {answer:?}");
            if answer.source_port == 2 {
                return Ok(());
            }
        }
    });
}

#[test]
fn a_node_without_endpoints_keeps_no_rule_for_a_removed_address() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let _external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        let wait_for_rules = |node: &Node, is_expected: bool| {
            eventually("the rules follow the address", TIMEOUT, || {
                let rules = node.netns().output(Command::new("nft").args(["list", "ruleset"]))?;
                ensure!(rules.contains(IPS[0]) == is_expected, "{rules}");
                Ok(())
            })
        };
        n1.ctl(&CREATE)?;
        wait_for_rules(n1, true).and(wait_for_rules(n2, true))?;
        n2.kill()?;
        n1.ctl(&["address", "rm", "front"])?;
        n2.start()?;
        wait_for_rules(n1, false).and(wait_for_rules(n2, false))
    });
}

#[test]
fn a_listening_connection_outlasts_a_drain_and_is_reset_when_its_source_changes() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        let site = Site::start(lab)?;
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&CREATE)?;
        let holder = wait_for_holder(lab, n1, "new", None)?;
        n1.ctl(&["service", "create", "api", "--network=blue", "--health=none", "--egress=front"])?;
        let api = lab.attach(holder, "blue", "api1", &["--service", "api"])?;
        partner.comes_to_serve(&api.netns)?;
        let mut connections = Connection::all_to_partner(&api.netns, &site.external)?;
        let mut to_host = [Connection::to_server(Protocol::Tcp, &api.netns, holder.netns(), holder.addr())?];

        n1.ctl(&["node", "update", holder.name(), "--availability", "drain"])?;
        let next = wait_for_holder(lab, n1, "handed-over", Some(holder))?;
        // Otherwise the holder would forget them after five idle minutes.
        eventually("the new holder has picked the idle connections up for good", TIMEOUT, || {
            let list = ["-L", "-p", "tcp", "--state", "ESTABLISHED", "--reply-dst", IPS[0]];
            let table = next.netns().output(Command::new("conntrack").args(list))?;
            ensure!(table.matches("ASSURED").count() == 2, "{table}");
            Ok(())
        })?;
        expect(&mut connections, Fate::GoesOn)?;

        let shown = format!("front ({}) on {}", IPS.join(", "), next.name());
        let target = format!("{}:{PORT}", site.external.address(false));
        let traced: TraceReport = n1.ctl_json(&["trace", "api1", &target])?;
        let listed: Vec<ListedService> = n1.ctl_json(&["service", "ls"])?;
        ensure!(traced.egress.is_some() && traced.egress == listed[0].egress, "{traced:?} {listed:?}");
        for text in [n1.ctl(&["service", "ls"])?, n1.ctl(&["trace", "api1", &target])?] {
            ensure!(text.contains(&shown), "{text}");
        }

        n1.ctl(&["service", "update", "api", "--egress", "none"])?;
        connections.retain(|it| it.protocol == Protocol::Tcp && !it.asks);
        expect(&mut connections, Fate::IsReset)?;
        expect(&mut to_host, Fate::GoesOn)
    });
}

#[test]
fn doctor_names_the_egress_ports_that_have_run_out() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let site = Site::start(lab)?;
        // The largest range between these has 999 ports.
        let ports = Vec::from_iter((2..=65).map(|thousand| format!("--publish={thousand}000:80/udp")));
        let create = ["service", "create", "many", "--network=blue"].into_iter();
        node.ctl(&Vec::from_iter(create.chain(ports.iter().map(String::as_str))))?;
        node.ctl(&CREATE)?;
        let app = lab.attach(node, "blue", "app", &LABEL)?;
        let partner = Partner::start(lab, &site.external, IPS)?;
        partner.comes_to_serve(&app.netns)?;
        let server = SocketAddr::new(site.external.address(false), PORT);
        app.netns.run(|| {
            for port in 20_000..21_200 {
                UdpSocket::bind(("0.0.0.0", port))?.send_to(b"?", server)?;
            }
            Ok(())
        })?;
        eventually("doctor names the address and the server", TIMEOUT, || {
            let text = String::from_utf8(node.ctl_output(&["doctor"])?.stdout)?;
            ensure!(text.contains(&format!("egress ports of {} towards {server}/udp", IPS[0])), "{text}");
            Ok(())
        })
    });
}

#[test]
fn nothing_leaves_while_the_address_or_the_holders_rules_are_missing() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], site) = (lab.nodes(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        enable_ufw(lab, n1, 4789)?;
        let early = lab.attach(n2, "blue", "early", &LABEL)?;
        partner.is_out_of_reach(&early.netns)?;
        wait_for_finding(n2, "egress_missing", "front")?;
        n1.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
        partner.comes_to_serve(&early.netns)?;

        [n1, n2].iter().try_for_each(|node| node.stop())?;
        partner.serves(&early.netns)?;
        let blanket = "flush ruleset\ntable inet nat {\nchain out {\ntype nat hook postrouting priority 100\nmasquerade\n}\n}";
        load_nftables(lab, n1, blanket)?;
        partner.is_out_of_reach(&early.netns)?;
        [n1, n2].iter().try_for_each(|node| node.start())?;
        n1.wait_ready(READY_TIMEOUT)?;
        partner.comes_to_serve(&early.netns)?;
        partner.has_seen_no_stranger()
    });
}

/// As after the holder's boot, or a reload of its firewall.
#[test]
fn flows_that_begin_while_the_hosts_rules_are_missing_pass_once_these_are_back() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], site) = (lab.nodes(), Site::start(lab)?);
        let partner = Partner::start(lab, &site.external, IPS)?;
        n1.ctl(&[&CREATE[..], &["--constraint", "node.hostname==n1"]].concat())?;
        let (far, plain) = (lab.attach(n2, "blue", "far", &LABEL)?, lab.attach(n1, "blue", "plain", &[])?);
        partner.comes_to_serve(&far.netns)?;

        n1.stop()?;
        let stateful = "flush ruleset
            table inet own {
                chain forward {
                    type filter hook forward priority 0
                    ct state invalid drop
                }
            }";
        load_nftables(lab, n1, stateful)?;
        let mut flows = Vec::new();
        for (protocol, target, egress_ip) in partner.targets().filter(|it| it.0 == Protocol::Udp) {
            let of_host = egress_ip.is_ipv4().then(|| (&plain, n1.addr()));
            for (client, source) in std::iter::once((&far, egress_ip)).chain(of_host) {
                let flow = client.netns.run(|| Conversation::open(protocol, target, TIMEOUT / 20))?;
                let mut flow = flow.expecting(ExpectedSource::Address(source));
                ensure!(flow.exchange(b"early").is_err(), "{} reaches {target}", client.netns);
                flows.push((source, flow));
            }
        }
        n1.start()?;
        flows.iter_mut().try_for_each(|(source, flow)| {
            eventually(&format!("the flow leaves from {source}"), TIMEOUT, || flow.exchange(b"late"))
                .map(drop)
        })
    });
}

#[test]
fn a_bridge_is_no_way_past_the_address_but_serves_its_neighbours_and_clients() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), World::Docker.prepare(lab)?);
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        node.ctl(&CREATE)?;
        let (partner, app) = (Partner::start(lab, &external, IPS)?, lab.attach(node, "blue", "app", &LABEL)?);
        let neighbour = overlay_harness::world::add_docker_container(lab, node)?;
        let _servers =
            [EchoServer::start(&neighbour, "neighbour", 80)?, EchoServer::start(&app.netns, "app", 80)?];
        node.netns().ip(&format!(
            "link add veth3 master docker0 up type veth peer name bridged netns {}",
            app.netns
        ))?;
        app.netns.ip_batch(
            "address add 172.17.0.3/16 dev bridged\nlink set bridged up\nroute add default via 172.17.0.1\n",
        )?;
        external.route_via("172.17.0.3".parse()?, node)?;
        node.netns().output(Command::new("iptables").args([
            "-I",
            "FORWARD",
            "-d",
            "172.17.0.3",
            "-j",
            "ACCEPT",
        ]))?;

        for protocol in PROTOCOLS {
            for (client, server) in [(&app.netns, "172.17.0.2:80"), (external.client(), "172.17.0.3:80")] {
                eventually(&format!("{client} reaches {server}"), TIMEOUT, || {
                    ensure!(!is_closed(client, protocol, server.parse()?)?);
                    Ok(())
                })?;
            }
            ensure!(is_closed(&app.netns, protocol, (external.address(false), PORT).into())?);
        }
        ensure!(node.ctl(&["status"])?.contains("gw_priority"), "no drop is explained");
        app.netns.ip("route delete default via 172.17.0.1")?;
        partner.comes_to_serve(&app.netns)?;
        partner.has_seen_no_stranger()
    });
}
