//! The ways into a network for its hosts, and for the machines around them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::Exposure;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::dns::DnsClient;
use overlay_harness::firewall::{NFTABLES, enable_ufw, load_nftables};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::world::add_second_card;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, eventually};

use crate::steps::{SUBNETS, TIMEOUT, create_network, expect_error, wait_for_endpoints};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);

/// The service `web` with a chosen virtual address, whose one backend has a wildcard.
fn start_web(lab: &Lab, manager: &Node, node: &Node) -> Result<(LabEndpoint, EchoServer)> {
    create_network(manager, "blue", &[], &Vec::from_iter(lab.all_nodes()))?;
    manager.ctl(&[
        "service",
        "create",
        "web",
        "--network=blue",
        "--health=none",
        "--vip",
        &VIP.to_string(),
    ])?;
    let web = lab.attach(node, "blue", "web1", &["--service", "web", "--alias", "*.app.test"])?;
    let server = EchoServer::start(&web.netns, "web", 80)?;
    Ok((web, server))
}

/// Waits until TCP and UDP pass to the port 80 of all these addresses, or of none.
fn expect_open(is_open: bool, client: &Netns, servers: &[IpAddr]) -> Result<()> {
    let all =
        servers.iter().flat_map(|ip| [Protocol::Tcp, Protocol::Udp].map(|it| (it, SocketAddr::new(*ip, 80))));
    all.into_iter().try_for_each(|(protocol, server)| {
        let check = || {
            ensure!(is_closed(client, protocol, server)? != is_open, "{protocol} from {client} to {server}");
            Ok(())
        };
        if is_open { eventually("the way is open", 2 * TIMEOUT, check) } else { check() }
    })
}

/// A session of UDP in which only the server goes on sending.
struct Stream {
    client: UdpSocket,
    server: UdpSocket,
}

impl Stream {
    fn open(from: &Netns, to: &Netns, target: SocketAddr) -> Result<Self> {
        let server = to.run(|| Ok(UdpSocket::bind(target)?))?;
        let client = from.run(|| Ok(UdpSocket::bind("[::]:0")?))?;
        client.set_read_timeout(Some(TIMEOUT / 5))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        client.send_to(b"play", target)?;
        server.connect(server.recv_from(&mut [0; 8])?.1)?;
        Ok(Self { client, server })
    }

    fn flows(&self) -> bool {
        self.server.send(b"frame").unwrap();
        self.client.recv(&mut [0; 8]).is_ok()
    }
}

fn expect_names(client: &Netns, exposure: &Exposure, web: &LabEndpoint) -> Result<()> {
    let dns = DnsClient::new(client, (exposure.resolver.context("no resolver")?, 53).into(), TIMEOUT / 2)?;
    let find = |name: &str| dns.addresses(&format!("{name}.{}.", exposure.domain));
    ensure!(find("web")? == [VIP] && find("a.b.app.test")? == [web.ip4()], "{:?}", find("a.b.app.test"));
    ensure!(dns.addresses("example.com.").unwrap_or_default().is_empty());
    Ok(())
}

#[test]
fn a_host_reaches_an_exposed_network_and_no_container_gains_anything() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        let (web, _server) = start_web(lab, n1, n1)?;
        let servers = [web.ip4(), web.ip6(), VIP.into()];
        let exposure: Exposure = n2.ctl_json(&["network", "expose", "blue"])?;
        expect_open(true, n2.netns(), &servers)?;
        expect_names(n2.netns(), &exposure, &web)?;
        ensure!(!n2.netns().ip("route")?.contains("default"));

        n1.ctl(&["network", "create", "green", "--subnet", "10.78.0.0/24"])?;
        let (stranger, _of_host) =
            (lab.attach(n2, "green", "stranger", &[])?, EchoServer::start(n2.netns(), "host", 80)?);
        expect_open(false, &web.netns, &exposure.addresses)?;
        expect_open(false, &stranger.netns, &[web.ip4()])?;
        ensure!(n2.ctl_output(&["doctor"])?.status.success(), "{:?}", n2.ctl_output(&["doctor"])?);

        n1.ctl(&["policy", "create", "all", "--for", "network=blue", "--in", "name=nobody", "--wait"])?;
        expect_open(false, n2.netns(), &[web.ip4()])?;
        n1.ctl(&[
            "policy",
            "create",
            "admin",
            "--for",
            "service=web",
            "--in",
            "host port 80,80/udp",
            "--wait",
        ])?;
        expect_open(true, n2.netns(), &servers)?;

        // As after a boot.
        n2.stop()?;
        n2.netns().ip(&format!("link delete {}", exposure.interface))?;
        n2.start().and_then(|()| n2.wait_ready(READY_TIMEOUT))?;
        expect_open(true, n2.netns(), &servers)?;
        ensure!(n2.ctl_json::<Exposure>(&["network", "expose", "blue"])? == exposure);

        n2.ctl(&["network", "unexpose", "blue"])?;
        ensure!(!n2.netns().interfaces()?.contains(&exposure.interface));
        n2.netns().ip("route add 10.77.0.128/25 dev eth0")?;
        expect_error(n2, &["network", "expose", "blue"], &["overlaps this host's route to 10.77.0.128/25"])?;

        n1.ctl(&["network", "expose", "green"])?;
        n2.ctl(&["endpoint", "detach", "stranger"])?;
        wait_for_endpoints(&[n1], &["blue/web1", "green/host-n1"])?;
        n1.ctl(&["network", "rm", "green"])?;
        eventually("the interface goes with its network", TIMEOUT, || {
            ensure!(n1.netns().interfaces()?.iter().all(|name| !name.starts_with("overlay-h")));
            Ok(())
        })
    });
}

#[test]
fn allowed_machines_enter_through_a_host_with_a_firewall_by_the_printed_route() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        lab.form_cluster()?;
        enable_ufw(lab, n1, 4789)?;
        load_nftables(lab, n1, NFTABLES)?;
        let (web, _server) = start_web(lab, n1, n2)?;
        let servers = [web.ip4(), web.ip6(), VIP.into()];
        let allowed = format!("192.0.2.0/24,{}", external.address(true));
        let expose = ["network", "expose", "blue", "--allow-from", &allowed];
        let printed = n1.ctl(&expose)?;
        let routes = Vec::from_iter(printed.lines().filter_map(|line| line.trim().strip_prefix("ip ")));
        ensure!(
            routes.len() == SUBNETS.len() && printed.contains("server=/blue.overlay.internal/10.77.0.1"),
            "{printed}"
        );
        routes.iter().try_for_each(|route| external.router().ip(route).map(drop))?;

        expect_open(true, external.client(), &servers)?;
        expect_names(external.client(), &n1.ctl_json(&expose)?, &web)?;
        tcp_transfer(external.client(), &web.netns, web.ip4(), 1_000_003)?;
        Ping::to(web.ip4()).none_answered(external.router())?;

        let mut streams = Vec::new();
        for (server, port) in [(web.ip4(), 81), (web.ip6(), 82)] {
            streams.push(Stream::open(external.client(), &web.netns, (server, port).into())?);
        }
        ensure!(streams.iter().all(Stream::flows));
        n1.ctl(&["network", "expose", "blue"])?;
        ensure!(!streams.iter().any(Stream::flows), "a client that only listens is still served");
        expect_open(false, external.client(), &servers[..2])?;
        expect_open(true, n1.netns(), &servers)
    });
}

/// Forged datagrams need no reply, so the server tells what has arrived.
#[test]
fn an_allowed_address_gets_in_only_on_its_own_device() {
    Lab::run(Topology::of(1), |lab| {
        let ([n1], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        let office = add_second_card(lab, n1)?;
        for device in ["all", "eth0", "eth1"] {
            n1.netns().sysctl(&format!("net.ipv4.conf.{device}.rp_filter"), "0")?;
        }
        lab.form_cluster()?;
        let (web, _server) = start_web(lab, n1, n1)?;
        let allowed = format!("203.0.113.0/24,2001:db8:2::/64,192.0.2.0/24,{}", external.address(true));
        n1.ctl(&["network", "expose", "blue", "--allow-from", &allowed])?;
        for (server, card, in_office) in
            [(web.ip4(), "203.0.113.1", "203.0.113.2"), (web.ip6(), "2001:db8:2::1", "2001:db8:2::2")]
        {
            office.ip(&format!("route add default via {card}"))?;
            external.route_via(server, n1)?;
            [&office, external.client()]
                .iter()
                .try_for_each(|client| expect_open(true, client, &[server]))?;

            let socket = web.netns.run(|| Ok(UdpSocket::bind((server, 81))?))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            let send = |from: &Netns, source: IpAddr, text: &str| {
                from.run(|| Ok(UdpSocket::bind((source, 0))?.send_to(text.as_bytes(), (server, 81))?))
            };
            let (in_office, outside) = (in_office.parse()?, external.address(server.is_ipv6()));
            for (forger, source) in [(external.router(), in_office), (&office, outside)] {
                forger.ip(&format!("address add {source} dev lo"))?;
                send(forger, source, "forged")?;
            }
            send(&office, in_office, "true")?;
            let mut first = [0; 8];
            let length = socket.recv(&mut first)?;
            ensure!(&first[..length] == b"true", "a forged address gets to {server}");
        }
        Ok(())
    });
}

#[test]
fn after_unexpose_connections_end_and_nothing_leaves_by_the_default_route() {
    Lab::run(Topology::of(1), |lab| {
        let ([n1], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        let office = add_second_card(lab, n1)?;
        office.ip("route add default via 203.0.113.1")?;
        n1.netns().sysctl("net.ipv4.ip_forward", "1")?;
        lab.form_cluster()?;
        let (web, server) = start_web(lab, n1, n1)?;
        let servers = [web.ip4(), web.ip6()];
        n1.ctl(&["network", "expose", "blue", "--allow-from", "203.0.113.0/24"])?;
        expect_open(true, n1.netns(), &servers)?;
        expect_open(true, &office, &servers[..1])?;
        let connect = |server| n1.netns().run(|| Ok(TcpStream::connect((server, 80))?));
        let open = [connect(servers[0])?, connect(servers[1])?];

        n1.ctl(&["network", "unexpose", "blue"])?;
        for connection in open {
            ensure!(connection.take_error()?.is_some(), "{connection:?} is still open");
        }
        // The router answers whatever the host sends it for the network.
        for address in servers {
            external.router().ip(&format!("address add {address} dev lo"))?;
        }
        external.route_via("203.0.113.2".parse()?, n1)?;
        let clients = [(n1.netns(), servers[0]), (n1.netns(), servers[1]), (&office, servers[0])];
        for (client, address) in clients {
            let ping = client.output(Command::new("ping").args(["-c1", "-W2", &address.to_string()]));
            ensure!(
                format!("{ping:?}").contains("nreachable") || format!("{ping:?}").contains("No route"),
                "{ping:?}"
            );
        }
        n1.ctl(&["network", "expose", "blue"])?;
        n1.ctl(&["network", "unexpose", "blue"])?;

        drop(server);
        n1.ctl(&["endpoint", "detach", "web1"])?;
        n1.ctl(&["service", "rm", "web"])?;
        n1.ctl(&["network", "rm", "blue"])?;
        clients.into_iter().try_for_each(|(client, address)| {
            eventually("the subnet is free for others", TIMEOUT, || Ping::to(address).all_answered(client))
        })
    });
}

/// It would never hear of a new policy.
#[test]
fn a_removed_node_lets_no_machine_in() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        lab.form_cluster()?;
        let (web, _server) = start_web(lab, n1, n2)?;
        n2.ctl(&["network", "expose", "blue", "--allow-from", "192.0.2.0/24"])?;
        external.route_via(web.ip4(), n2)?;
        expect_open(true, external.client(), &[web.ip4()])?;
        n1.ctl(&["node", "rm", "--force", "n2"])?;
        eventually("the way is shut", 2 * TIMEOUT, || expect_open(false, external.client(), &[web.ip4()]))?;
        expect_open(true, n2.netns(), &[web.ip4()])
    });
}

#[cfg(feature = "long")]
#[test]
fn long_allowed_machines_pass_firewalld_after_the_manuals_commands() {
    let manual = include_str!("../../../docs/how-to/reach-containers.md").replace("10.7.0.0/16", SUBNETS[0]);
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        let firewalld = overlay_harness::firewalld::Firewalld::start(
            n1,
            &lab.folder().join("firewalld"),
            "nftables",
            4789,
        )?;
        lab.form_cluster()?;
        let (web, _server) = start_web(lab, n1, n2)?;
        let printed = n1.ctl(&["network", "expose", "blue", "--allow-from", "192.0.2.0/24"])?;
        let route = printed.lines().find_map(|line| line.trim().strip_prefix("ip ")).context("no route")?;
        external.router().ip(route)?;
        for command in manual.lines().filter_map(|line| line.trim().strip_prefix("firewall-cmd ")) {
            let (words, quoted) = command.split_once(" '").unwrap_or((command, ""));
            firewalld.run(&Vec::from_iter(words.split(' ').chain(quoted.strip_suffix('\''))))?;
        }
        expect_open(true, external.client(), &[web.ip4(), VIP.into()])?;
        tcp_transfer(external.client(), &web.netns, web.ip4(), 1_000_003)
    });
}
