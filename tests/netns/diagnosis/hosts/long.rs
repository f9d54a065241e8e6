//! The faults that take seconds to show.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::model::Protocol;
use overlay_api::{Finding, Severity};
use overlay_harness::client::Conversation;
use overlay_harness::traffic::Ping;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology, eventually, fails_with, is_unanswered};
use socket2::{Domain, Socket, Type};

use crate::diagnosis::doctor::{examine, expect_finding, expect_in_status, expect_quiet};
use crate::hints::follow;
use crate::hostile::frames::device_mac;
use crate::services::blips::vip_of;
use crate::services::mesh::{TARGET_PORT, attach_backend, cluster_with_client, create_service};
use crate::steps::{TIMEOUT, attach_each, create_network};

const WRONG_MAC: &str = "02:00:5e:10:00:99";
const PATIENCE: Duration = Duration::from_millis(1500);

fn set_neighbour(node: &Node, address: IpAddr, mac: &str) -> Result<()> {
    node.netns().ip(&format!("neigh replace {address} lladdr {mac} dev eth0 nud permanent")).map(drop)
}

fn expect_nothing(at: &Node) -> Result<()> {
    let findings = examine(at)?.1.findings;
    ensure!(findings.is_empty(), "{findings:#?}");
    Ok(())
}

#[test]
fn a_wrong_neighbour_entry_is_named_on_all_nodes() {
    name_wrong_neighbour(Topology::of(3));
}

#[test]
fn a_wrong_neighbour_entry_of_ipv6_is_named_on_all_nodes() {
    name_wrong_neighbour(Topology::of(3).over_ipv6());
}

fn name_wrong_neighbour(topology: Topology) {
    Lab::run(topology.without_capture(), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", [n1, n2])?;
        let right = device_mac(n1.netns(), "eth0")?.map(|byte| format!("{byte:02x}")).join(":");
        set_neighbour(n2, n1.addr(), &right)?;
        expect_quiet(n3)?;

        // A veth takes frames for any MAC address, which a card does not.
        let rule = format!("add rule bridge card in ether daddr {WRONG_MAC} drop");
        let chain =
            "add table bridge card; add chain bridge card in { type filter hook forward priority 0; }";
        lab.switch()?.output(Command::new("nft").arg(format!("{chain}; {rule}")))?;
        set_neighbour(n2, n1.addr(), WRONG_MAC)?;
        eventually("the entry does harm", TIMEOUT, || Ping::to(a.ip4()).none_answered(&b.netns))?;
        expect_in_status(n2, &["wrong_neighbour"])?;
        // n1 cannot ask n2, and hears of it through n3.
        let address = n1.addr().to_string();
        let named =
            nodes.map(|at| expect_finding(at, "wrong_neighbour", &[n2], &[&address, WRONG_MAC, &right]));
        let named: Vec<Finding> = named.into_iter().collect::<Result<_>>()?;
        println!("{:#?}", named[0]);
        follow(n2, &named[0].hint)?;
        eventually("the containers reach each other", TIMEOUT, || Ping::to(a.ip4()).all_answered(&b.netns))?;
        expect_quiet(n1)
    });
}

#[test]
fn a_wrong_entry_of_the_router_and_a_foreign_source_address_are_named() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let ([n1], external) = (lab.nodes(), cluster_with_client(lab)?);
        let (app, db) = (lab.attach(n1, "blue", "app", &[])?, lab.attach(n1, "blue", "db", &[])?);
        let ping = || Ping::to(external.address(false)).all_answered(&app.netns);
        eventually("the container reaches the outside", TIMEOUT, ping)?;
        set_neighbour(n1, [198, 51, 100, 254].into(), WRONG_MAC)?;
        let finding = expect_finding(n1, "wrong_neighbour", &[n1], &["198.51.100.254"])?;
        Ping::to(external.address(false)).none_answered(&app.netns)?;
        follow(n1, &finding.hint)?;
        eventually("the container reaches the outside again", TIMEOUT, ping)?;
        expect_quiet(n1)?;

        app.netns.ip("address add 10.99.0.9/32 dev eth0")?;
        eventually("the containers reach each other", TIMEOUT, || {
            Ping::to(db.ip4()).all_answered(&app.netns)
        })?;
        let socket = app.netns.run(|| Ok(UdpSocket::bind("10.99.0.9:0")?))?;
        let send = || socket.send_to(b"?", (db.ip4(), 9)).map(drop);
        (0..20).try_for_each(|_| send())?;
        (0..3).try_for_each(|_| expect_nothing(n1))?;
        eventually("doctor names the drops", TIMEOUT * 4, || {
            send()?;
            let findings = examine(n1)?.1.findings;
            let [finding] = &findings[..] else { bail!("{findings:#?}") };
            ensure!(finding.kind == "packets_dropped" && finding.place.endpoints == ["app"], "{finding:#?}");
            println!("{finding:#?}");
            Ok(())
        })?;
        expect_quiet(n1)?;

        app.netns.ip(&format!("link set eth0 address {WRONG_MAC}"))?;
        Ping::to(db.ip4()).count(40, Duration::from_millis(250)).none_answered(&app.netns)?;
        n1.ctl(&["doctor", "--repair"]).context("a finding outlasts the repair").map(drop)
    });
}

/// Connects from an address of the client outside.
fn connect_from(external: &ExternalNetwork, source: IpAddr, target: SocketAddr) -> Result<()> {
    external.client().run(|| {
        let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
        socket.bind(&SocketAddr::new(source, 0).into())?;
        Ok(socket.connect_timeout(&target.into(), PATIENCE)?)
    })
}

#[test]
fn a_route_that_overlaps_a_network_is_named() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let ([n1], external) = (lab.nodes(), cluster_with_client(lab)?);
        create_service(n1, "web", 8080)?;
        let web = attach_backend(lab, n1, "web", "web1", "1")?;
        let (host, published) = (n1.netns(), SocketAddr::new(n1.addr(), 8080));
        eventually("the service answers", TIMEOUT, || {
            connect_from(&external, external.address(false), published)
        })?;
        host.ip_batch(
            "route add 10.0.0.0/8 via 198.51.100.254
             route add 0.0.0.0/1 via 198.51.100.254
             route add 10.77.0.0/25 via 198.51.100.254 table 7
             route add blackhole fd77::/64",
        )?;
        expect_quiet(n1)?;
        host.ip_batch("route delete 10.0.0.0/8\nroute delete blackhole fd77::/64")?;

        // A LAN behind the router has addresses of the network.
        let mut unused = (2..250).map(|last| IpAddr::from([10, 77, 0, last]));
        let vip = vip_of(n1, "web")?;
        let Some(client) = unused.find(|it| ![vip, web.endpoint.ip4()].contains(it)) else {
            bail!("no address is unused")
        };
        external.client().ip(&format!("address add {client}/32 dev eth0"))?;
        external.router().ip(&format!("route add {client} via {}", external.address(false)))?;
        host.ip("route add 10.77.0.0/24 via 198.51.100.254")?;
        let route = "10.77.0.0/24 via 198.51.100.254 dev eth0";
        let finding = expect_finding(n1, "route_overlap", &[n1], &[route])?;
        ensure!(finding.severity == Severity::Warning, "{finding:#?}");
        eventually("the clients there make it an error", TIMEOUT * 4, || {
            ensure!(is_unanswered(connect_from(&external, client, published))?, "the client has an answer");
            connect_from(&external, external.address(false), published)?;
            let findings = examine(n1)?.1.findings;
            let [found] = &findings[..] else { bail!("{findings:#?}") };
            ensure!(found.severity == Severity::Error && found.summary.contains(route), "{found:#?}");
            println!("{found:#?}");
            Ok(())
        })?;
        n1.ctl(&["service", "update", "web", "--source-ip", "snat"])?;
        eventually("SNAT helps, as the hint says", TIMEOUT, || connect_from(&external, client, published))?;
        follow(n1, &finding.hint)?;
        expect_quiet(n1)?;

        n1.ctl(&["network", "expose", "blue"])?;
        let (ip4, ip6) = (web.endpoint.ip4(), web.endpoint.ip6());
        let connect_to = |address: IpAddr| {
            host.run(|| Conversation::open(Protocol::Tcp, (address, TARGET_PORT).into(), PATIENCE))
        };
        for (fault, address, words) in [
            (format!("route add blackhole {ip4}"), ip4, format!("blackhole {ip4}/32")),
            (
                format!("route add {ip6} via 2001:db8::fe table local"),
                ip6,
                format!("{ip6}/128 via 2001:db8::fe"),
            ),
        ] {
            let connect = || connect_to(address);
            eventually("the host reaches the container", TIMEOUT, connect)?;
            host.ip_batch(&fault)?;
            if fault.contains("blackhole") {
                fails_with(ErrorKind::InvalidInput, connect())?;
            } else {
                ensure!(is_unanswered(connect())?, "{fault} does no harm");
            }
            let finding = expect_finding(n1, "route_overlap", &[n1], &[&words])?;
            ensure!(finding.severity == Severity::Error, "{finding:#?}");
            follow(n1, &finding.hint)?;
            eventually("the host reaches the container again", TIMEOUT, connect)?;
            expect_quiet(n1)?;
        }

        // The agent's routes are in the table `local`, which comes before a VPN's table, and for IPv6 before the main one.
        let harmless = format!(
            "route add 10.0.0.0/8 via 198.51.100.254 table 52\nrule add priority 5270 table 52\nroute add unreachable {ip6}"
        );
        host.ip_batch(&harmless)?;
        for address in [ip4, ip6] {
            eventually("the host reaches the container in spite of the routes", TIMEOUT, || {
                connect_to(address)
            })?;
        }
        Ok(())
    });
}
