//! The widest port ranges that can be published, by a service with the longest and most unusual name that is valid.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::{EchoServer, Lab, Netns, Node, Topology, eventually};

use super::{Hook, PROTOCOLS, cluster_with_client};
use crate::steps::{TIMEOUT, expect_error};

/// All ports except those that Overlay itself uses and, for TCP, the range of the nodes' ephemeral ports.
const RANGES: [&str; 7] = [
    "1-2376:1-2376/tcp",
    "2378-7945:2378-7945/tcp",
    "7947-32767:7947-32767/tcp",
    "61000-65535:61000-65535/tcp",
    "1-4788:1-4788/udp",
    "4790-7945:4790-7945/udp",
    "7947-65535:7947-65535/udp",
];

/// The ports to test: the limits of these ranges, and some ports inside.
const PORTS: [u16; 5] = [1, 2376, 7945, 7947, 65535];

/// A name of the maximum length, with every kind of character that is valid in a name.
const NAME: &str = "0-_.--..__A.service-that-is-named.as_oddly-as-any.may_BE.64-1--";

#[cfg(feature = "long")]
#[test]
fn all_published_ports_are_served_in_tc() {
    all_published_ports_are_served(Hook::Tc);
}

#[test]
fn all_published_ports_are_served_in_xdp() {
    all_published_ports_are_served(Hook::Xdp);
}

fn all_published_ports_are_served(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, _, n3] = nodes;
        let external = cluster_with_client(lab)?;
        let create = ["service", "create", NAME, "--network", "blue"];
        for (range, error) in [
            ("1-65535:1-65535/tcp", "TCP port 7946 is the gossip port"),
            ("4789-4790:1-2/udp", "UDP port 4789"),
            ("7946:1/udp", "UDP port 7946"),
        ] {
            expect_error(n1, &[&create[..], &["--publish", range]].concat(), &[error])?;
        }
        for range in
            ["0-1:1-2/tcp", "65535-65536:1-2/tcp", "2-1:1-2/tcp", "1-2:1-3/tcp", "1-2:65535-65536/tcp"]
        {
            let error = n1.ctl_fails(&[&create[..], &["--publish", range]].concat())?;
            ensure!(error.contains("invalid value") && error.contains(range), "{range}: {error}");
        }
        n1.ctl(&[&create[..], &RANGES.map(|range| ["--publish", range]).concat()].concat())?;

        let netns = lab.namespace("backend")?;
        let servers = PORTS.map(|port| EchoServer::start(&netns, &port.to_string(), port));
        let _servers = servers.into_iter().collect::<Result<Vec<_>>>()?;
        n1.attach(&netns, "blue", "backend", &["--service", NAME])?;
        for (protocol, port) in PROTOCOLS.into_iter().flat_map(|protocol| PORTS.map(|port| (protocol, port)))
        {
            for ipv6 in [false, true] {
                let target = SocketAddr::new(n3.address(ipv6), port);
                eventually(&format!("{protocol} to {target} is served"), TIMEOUT, || {
                    let counts = ask_often(external.client(), protocol, target, 1)?;
                    ensure!(counts.keys().eq([&port.to_string()]), "conversations per backend: {counts:?}");
                    Ok(())
                })?;
            }
        }
        // The agent's own ports are not published, so `overlayctl` still works.
        ensure!(n3.ctl(&["service", "ps", NAME])?.contains("backend"));
        hook.verify_on(n3)?;
        n1.ctl(&["service", "rm", NAME]).map(drop)
    });
}

/// TURN servers publish such a range. The host has no endpoint, and a container on a bridge that it masquerades.
#[test]
fn a_host_gets_its_replies_although_ephemeral_ports_are_published() {
    Lab::run(Topology::of(1), |lab| {
        let ([host], external) = (lab.nodes(), cluster_with_client(lab)?);
        let (netns, container) = (host.netns(), lab.namespace("container")?);
        netns.ip(&format!("link add docker0 type veth peer name eth0 netns {}", container.name()))?;
        netns.ip_batch("address add 172.17.0.1/16 dev docker0\nlink set docker0 up\n")?;
        container.ip_batch(
            "address add 172.17.0.2/16 dev eth0\nlink set eth0 up\nroute add default via 172.17.0.1\n",
        )?;
        netns.sysctl("net.ipv4.ip_forward", "1")?;
        let nft = |script: &str| netns.output(Command::new("nft").arg(script));
        nft("add table nat; add chain nat post { type nat hook postrouting priority 100; }; \
             add rule nat post ip saddr 172.17.0.0/16 masquerade")?;
        let _servers =
            [EchoServer::start(external.client(), "outside", 53)?, EchoServer::start(netns, "stub", 53)?];

        let ports = ["--publish", "32768-65535:32768-65535/udp", "--publish", "40000-65535:40000-65535/tcp"];
        host.ctl(&[&["service", "create", "turn", "--network", "blue"], &ports[..]].concat())?;
        let has_table = |expected| {
            eventually("the table follows the ports", TIMEOUT, || {
                ensure!(nft("list tables")?.contains("overlay_ports") == expected);
                Ok(())
            })
        };
        let all_are_answered = || {
            let (outside, outside6) = (external.address(false), external.address(true));
            let of_host =
                [outside, outside6, host.addr(), [127, 0, 0, 1].into()].map(|server| (netns, server));
            of_host.into_iter().chain([(&container, outside)]).try_for_each(|(client, server)| {
                let ask = |protocol| ask_often_from_any(client, protocol, SocketAddr::new(server, 53));
                PROTOCOLS.into_iter().try_for_each(ask)
            })
        };
        has_table(true)?;
        all_are_answered()?;
        nft("delete table inet overlay_ports")?;
        has_table(true)?;

        host.ctl(&["service", "rm", "turn"])?;
        has_table(false)?;
        all_are_answered()
    });
}

/// Has conversations from many ports, whatever address the server sees.
fn ask_often_from_any(client: &Netns, protocol: Protocol, server: SocketAddr) -> Result<()> {
    let ask = || match protocol {
        Protocol::Tcp => TcpStream::connect_timeout(&server, TIMEOUT).map(drop),
        Protocol::Udp => {
            let socket = UdpSocket::bind("[::]:0")?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            socket.send_to(b"question", server)?;
            socket.recv(&mut [0; 512]).map(drop)
        }
    };
    client.run(|| (0..20).try_for_each(|_| ask().with_context(|| format!("{protocol} to {server}"))))
}
