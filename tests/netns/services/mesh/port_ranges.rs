//! The widest port ranges that can be published, by a service with the longest and most unusual name that is valid.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_harness::client::ask_often;
use overlay_harness::{EchoServer, Lab, Node, eventually};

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
