//! Connections to the outside: those of an endpoint beside those of a container on a local bridge, as Docker has them, and those
//! of the host itself. The server is behind a router.

use anyhow::{Context as _, Result};
use overlay_harness::traffic::Ping;
use overlay_harness::{ExternalNetwork, Lab, Netns, Topology, eventually};

use crate::Effort;
use crate::measure::{self, ClientServer};
use crate::report::{median, progress};

/// A measured value, and the function that measures it. Some return further values, which are left out.
type Measurement = (&'static str, fn(&ClientServer, &Effort) -> Result<Vec<f64>>);

const MEASUREMENTS: [Measurement; 4] = [
    ("new connections per second", |ends, effort| measure::connections(ends, effort.duration)),
    ("TCP request/response p50, us", |ends, effort| measure::tcp_round_trips(ends, effort.round_trips)),
    ("UDP request/response p50, us", |ends, effort| measure::udp_round_trips(ends, effort.round_trips)),
    ("TCP, 1 stream, Gbit/s", |ends, effort| measure::streams(ends, 1, effort.duration)),
];

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the lab");
    let lab = Lab::new(Topology::of(1).default_flow_table().without_capture())?;
    let external = ExternalNetwork::of(&lab)?;
    let [node] = lab.nodes();
    lab.form_cluster()?;
    node.ctl(&["network", "create", "bench"])?;
    let endpoint = lab.attach(node, "bench", "client", &[])?.netns;
    let container = lab.namespace("container")?;
    connect_by_bridge(node.netns(), &container)?;
    let clients = [node.netns().clone(), container, endpoint];
    let server_address = (external.address(false), 0).into();
    let ends = clients.map(|client| ClientServer {
        client,
        server: external.client().clone(),
        server_address,
        published_address: None,
    });
    for ClientServer { client, .. } in &ends {
        eventually("the outside", std::time::Duration::from_secs(10), || {
            Ping::to(external.address(false)).all_answered(client)
        })?;
    }

    let title = "to the outside";
    println!("\n{title:<36}{:>10}{:>10}{:>10}{:>18}", "host", "bridge", "overlay", "ratio to bridge");
    for (name, measure) in MEASUREMENTS {
        let mut rounds = [const { Vec::new() }; 3];
        for round in 1..=effort.rounds {
            progress(&format!("{name}: round {round} of {}", effort.rounds));
            for (ends, values) in ends.iter().zip(&mut rounds) {
                values.push(*measure(ends, effort)?.first().context("no value")?);
            }
        }
        progress("");
        let [host, bridge, overlay] = rounds.each_ref().map(|values| median(values));
        println!("{name:<36}{host:>10.1}{bridge:>10.1}{overlay:>10.1}{:>18.2}", overlay / bridge);
    }
    Ok(())
}

/// Connects a container as Docker's default network does.
fn connect_by_bridge(node: &Netns, container: &Netns) -> Result<()> {
    node.ip("link add docker0 type bridge")?;
    node.ip("address add 172.17.0.1/16 dev docker0")?;
    node.ip("link set docker0 up")?;
    node.ip(&format!("link add port type veth peer name eth0 netns {container}"))?;
    node.ip("link set port master docker0 up")?;
    container.ip("address add 172.17.0.2/16 dev eth0")?;
    container.ip("link set eth0 up")?;
    container.ip("route add default via 172.17.0.1")?;
    let rules = "table ip docker {
        chain nat {
            type nat hook postrouting priority srcnat
            ip saddr 172.17.0.0/16 oifname != \"docker0\" masquerade
        }
    }";
    node.output(std::process::Command::new("nft").arg(rules)).map(drop)
}
