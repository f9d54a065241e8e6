//! Egress: endpoints reach external hosts through their node, which masquerades them with its own address. Endpoints of
//! an internal network reach no external host.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::EndpointRow;
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::server::EchoServer;
use overlay_harness::traffic::{Ping, tcp_transfer, tcp_transfer_via};
use overlay_harness::world::{add_second_card, drop_forwarded_packets};
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Node, Topology, eventually};

use crate::steps::{SUBNETS, TIMEOUT, create_network};

/// The port of the external server.
const PORT: u16 = 80;

/// The number of conversations over each protocol and address family.
const CONVERSATIONS: usize = 100;

/// Bytes to transfer: more than several GSO packets hold, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 3_000_017;

/// On the first node, two networks have the same subnets, and an endpoint in each has the same addresses. A third
/// endpoint is on another node.
#[test]
fn endpoints_reach_external_hosts_with_their_nodes_address() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        create_network(n1, "green", &["--allow-overlap"], &[n1, n2])?;
        let addresses = ["--ip", "10.77.0.9", "--ip6", "fd77::9"];
        let endpoints = [
            (lab.attach(n1, "blue", "a", &addresses)?, n1),
            (lab.attach(n1, "green", "a", &addresses)?, n1),
            (lab.attach(n2, "blue", "b", &[])?, n2),
        ];
        let _server = EchoServer::start(external.client(), "external", PORT)?;
        for ipv6 in [false, true] {
            let external_ip = external.address(ipv6);
            for (endpoint, node) in &endpoints {
                eventually("the endpoint reaches the external host", TIMEOUT, || {
                    Ping::to(external_ip).all_answered(&endpoint.netns)
                })?;
                Ping::to(external_ip).packet_size(1400).all_answered(&endpoint.netns)?;
                let expected_source = ExpectedSource::Address(node.address(ipv6));
                for protocol in [Protocol::Tcp, Protocol::Udp] {
                    let target = SocketAddr::new(external_ip, PORT);
                    ask_often_expecting(&endpoint.netns, expected_source, protocol, target, CONVERSATIONS)?;
                }
                tcp_transfer(&endpoint.netns, external.client(), external_ip, TRANSFER)?;
                // The node's own connections still work, because masquerading does not take their ports.
                Ping::to(external_ip).all_answered(node.netns())?;
                tcp_transfer(node.netns(), external.client(), external_ip, TRANSFER)?;
            }
        }
        Ok(())
    });
}

/// The node has a second network card with a subnet of its own, and another program has told iptables to drop what is
/// forwarded.
#[test]
fn endpoints_reach_what_their_host_reaches_and_nobody_else_reaches_them() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, office) = (n1.netns(), add_second_card(lab, n1)?);
        drop_forwarded_packets(n1)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        let rows: Vec<EndpointRow> = n1.ctl_json(&["endpoint", "ls"])?;
        let from_host = rows[0].local.as_ref().context("a local endpoint")?.host_addresses.clone();
        for (ipv6, there) in [(false, "203.0.113.2"), (true, "2001:db8:2::2")] {
            let there: IpAddr = there.parse()?;
            eventually("the second card's network", TIMEOUT, || {
                Ping::to(there).all_answered(&endpoint.netns)
            })?;
            // It leaves in fragments. The first answer may tell the other end a smaller MTU.
            let large = ["-c", "3", "-i", "0.2", "-s", "4000", &there.to_string()].map(str::to_owned);
            endpoint.netns.output(Command::new("ping").args(large))?;
            tcp_transfer(&endpoint.netns, &office, there, TRANSFER)?;
            Ping::to(n1.address(ipv6)).all_answered(&endpoint.netns)?;
            tcp_transfer(&endpoint.netns, host, n1.address(ipv6), TRANSFER)?;

            let own = *from_host.iter().find(|address| address.is_ipv6() == ipv6).context("no address")?;
            tcp_transfer_via(host, SocketAddr::new(own, PORT), (&endpoint.netns, PORT), TRANSFER)?;
            // Neither the endpoint nor the node's own network is open to a machine that sends its packets to the node.
            let router = if ipv6 { "2001:db8:2::1" } else { "203.0.113.1" };
            office.ip(&format!("route add default via {router}"))?;
            Ping::to(own).none_answered(&office)?;
        }
        Ok(())
    });
}

/// Programs in containers rely on this, such as those that find out their public address (STUN).
#[test]
fn the_host_handles_endpoints_like_the_containers_of_a_local_bridge() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?.netns;
        let there = external.address(false);
        eventually("the outside", TIMEOUT, || Ping::to(there).all_answered(&endpoint))?;

        let servers =
            external.client().run(|| Ok([UdpSocket::bind((there, 1))?, UdpSocket::bind((there, 2))?]))?;
        endpoint.run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            for port in [1, 2] {
                socket.send_to(b"where am I?", (there, port))?;
            }
            Ok(())
        })?;
        let seen = servers.map(|server| {
            server.set_read_timeout(Some(TIMEOUT))?;
            Ok::<_, std::io::Error>(server.recv_from(&mut [0; 16])?.1)
        });
        let [one, other] = seen;
        ensure!(one? == other?, "one socket has two addresses outside");

        // The host is the first router on the way.
        let ping = endpoint
            .output(Command::new("sh").args(["-c", &format!("ping -c 1 -W 5 -t 1 {there} || true")]))?;
        ensure!(ping.contains("Time to live exceeded"), "{ping}");

        n1.netns().ip("route add unreachable 203.0.113.0/24")?;
        let connect = || Ok(TcpStream::connect_timeout(&"203.0.113.1:80".parse()?, TIMEOUT).map(drop));
        let error = endpoint.run(connect)?.expect_err("there is no route");
        ensure!(error.kind() != ErrorKind::TimedOut, "{error}");

        // As a reload of the host's firewall does.
        let firewall = "flush ruleset
            table inet fw { chain forward { type filter hook forward priority filter; policy drop; }; }";
        n1.netns().output(Command::new("nft").arg(firewall))?;
        eventually("the rules are back", TIMEOUT, || Ping::to(there).all_answered(&endpoint))
    });
}

/// The agent switches packet forwarding on, but only for its endpoints.
#[test]
fn a_host_that_was_no_router_does_not_become_one() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, external) = (n1.netns(), ExternalNetwork::of(lab)?);
        let office = add_second_card(lab, n1)?;
        host.sysctl("net.ipv4.ip_forward", "0")?;
        // At first, the agent cannot write its note, as if /run was full.
        let [note, obstacle] = ["forwarding", "forwarding.new"].map(|name| n1.socket().with_extension(name));
        std::fs::create_dir_all(&obstacle)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        for (ipv6, prefix) in [(false, "203.0.113."), (true, "2001:db8:2::")] {
            office.ip(&format!("route add default via {prefix}1"))?;
            external.route_via(format!("{prefix}2").parse()?, n1)?;
            let there = external.address(ipv6);
            eventually("the outside", TIMEOUT, || Ping::to(there).all_answered(&endpoint.netns))?;
            eventually("the host itself", TIMEOUT, || Ping::to(n1.address(ipv6)).all_answered(&office))?;
            Ping::to(there).none_answered(&office)?;
        }
        std::fs::remove_dir(obstacle)?;
        eventually("the agent writes its note", TIMEOUT, || Ok(note.metadata()?))?;
        // The firewall is reloaded while no agent runs.
        let reload = || n1.stop().and_then(|()| host.output(Command::new("nft").args(["flush", "ruleset"])));
        reload()?;
        n1.start()?;
        for there in [false, true].map(|ipv6| external.address(ipv6)) {
            eventually("the outside", TIMEOUT, || Ping::to(there).all_answered(&endpoint.netns))?;
            Ping::to(there).none_answered(&office)?;
        }
        // With any other value, a host that forwards loses the routes that routers advertise.
        let accept_ra =
            || host.run(|| Ok(std::fs::read_to_string("/proc/sys/net/ipv6/conf/eth0/accept_ra")?));
        ensure!(accept_ra()? == "2\n", "accept_ra is {}", accept_ra()?);
        reload()?;
        let (succeeded, output) = n1.run_agent(&["cleanup"])?;
        ensure!(succeeded && accept_ra()? == "1\n", "accept_ra is {}after: {output}", accept_ra()?);
        Ok(())
    });
}

#[test]
fn a_later_nic_gets_no_router_but_a_later_bridge_of_containers_does() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, external) = (n1.netns(), ExternalNetwork::of(lab)?);
        host.sysctl("net.ipv4.ip_forward", "0")?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        let outside = [false, true].map(|ipv6| external.address(ipv6));
        eventually("the outside", TIMEOUT, || Ping::to(outside[0]).all_answered(&endpoint.netns))?;

        let office = add_second_card(lab, n1)?;
        for prefix in ["203.0.113.", "2001:db8:2::"] {
            office.ip(&format!("route add default via {prefix}1"))?;
            external.route_via(format!("{prefix}2").parse()?, n1)?;
        }
        let expect_routed = |is_routed| {
            outside.into_iter().try_for_each(|there| {
                eventually("the host routes as it should", TIMEOUT, || {
                    Ping::to(n1.address(there.is_ipv6())).all_answered(&office)?;
                    let ping = Ping::to(there);
                    if is_routed { ping.all_answered(&office) } else { ping.none_answered(&office) }
                })
            })
        };
        expect_routed(false)?;

        // Only its name tells a container's veth from the NIC of a lab.
        let rename = |from: &str, to: &str| {
            host.ip_batch(&format!(
                "link set {from} down\nlink set {from} name {to}\nlink set {to} master later up\n"
            ))
        };
        host.ip_batch(
            "address flush dev eth1
             link add later up type bridge forward_delay 0
             address add 203.0.113.1/24 dev later
             address add 2001:db8:2::1/64 dev later nodad",
        )?;
        rename("eth1", "guest")?;
        office.ip("neighbour flush all")?;
        expect_routed(true)?;
        rename("guest", "eth1")?;
        expect_routed(false)
    });
}

#[test]
fn a_host_that_is_a_router_stays_one() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, external) = (n1.netns(), ExternalNetwork::of(lab)?);
        let office = add_second_card(lab, n1)?;
        office.ip("route add default via 203.0.113.1")?;
        external.route_via("203.0.113.2".parse()?, n1)?;
        host.sysctl("net.ipv4.ip_forward", "1")?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        let there = external.address(false);
        eventually("the outside", TIMEOUT, || Ping::to(there).all_answered(&endpoint.netns))?;
        Ping::to(there).all_answered(&office)?;
        // As `sysctl --system` does on hardened hosts.
        host.sysctl("net.ipv4.ip_forward", "0")?;
        eventually("the agent repairs it", TIMEOUT, || Ping::to(there).all_answered(&endpoint.netns))?;
        Ping::to(there).all_answered(&office)
    });
}

/// The host forgets closed connections only after two minutes, and its table is for all.
#[test]
fn an_endpoint_cannot_fill_the_hosts_table_with_short_connections() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let [busy, other] = [lab.attach(n1, "blue", "busy", &[])?, lab.attach(n1, "blue", "other", &[])?];
        let there = external.address(false);
        eventually("the outside", TIMEOUT, || Ping::to(there).all_answered(&busy.netns))?;
        let size: usize =
            std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max")?.trim().parse()?;
        busy.netns.run(|| {
            // No server listens, so each connection ends at once.
            let is_refused = |number: usize| {
                let port = 1 + u16::try_from(number / 10_000)?;
                let result = TcpStream::connect_timeout(&(there, port).into(), Duration::from_millis(500));
                Ok::<_, anyhow::Error>(
                    result.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused),
                )
            };
            for number in 0..size {
                if !is_refused(number)? {
                    return Ok(());
                }
            }
            anyhow::bail!("the endpoint opened {size} connections")
        })?;
        let drops = n1.status()?.drops;
        ensure!(drops.contains_key("too_many_connections"), "{drops:?}");
        tcp_transfer(&other.netns, external.client(), there, TRANSFER)
    });
}

#[test]
fn endpoints_of_an_internal_network_reach_no_external_host() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &["--internal"], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        for (ipv6, subnet) in [(false, SUBNETS[0]), (true, SUBNETS[1])] {
            Ping::to(external.address(ipv6)).none_answered(&endpoint.netns)?;
            // A default route in the endpoint's namespace does not help either: the data path drops the packets.
            add_default_route(&endpoint, n1, subnet)?;
            let before = dropped(n1)?;
            Ping::to(external.address(ipv6)).none_answered(&endpoint.netns)?;
            ensure!(dropped(n1)? > before, "{:?}", n1.status()?.drops);
        }
        Ok(())
    });
}

/// Adds a default route through the network's gateway in the endpoint's namespace.
fn add_default_route(endpoint: &LabEndpoint, node: &Node, subnet: &str) -> Result<()> {
    let network = node.network("blue")?.network;
    let subnet = network.subnets.iter().find(|known| known.net.to_string() == subnet);
    let gateway = subnet.context("the network does not have this subnet")?.gateway;
    endpoint.netns.ip(&format!("route add default via {gateway}")).map(drop)
}

fn dropped(node: &Node) -> Result<u64> {
    Ok(node.status()?.drops.get("internal").map_or(0, |count| count.packets))
}
