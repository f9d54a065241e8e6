//! Endpoints of an encrypted cluster, beside two hosts that talk through a WireGuard tunnel of the same kind and MTU. That is the
//! kernel's, or else that of the `wireguard-go` in the `PATH`.
//!
//! No WireGuard device takes large frames of VXLAN. So plain traffic is also measured without large frames.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Topology, Tunnel, command, eventually};

use crate::measure::{self, ClientServer};
use crate::{Effort, report};

const TIMEOUT: Duration = Duration::from_secs(30);
const MTU: u16 = 1440;
const PORT: u16 = 51820;

type Measurement = fn(&ClientServer, &Effort) -> Result<Vec<f64>>;

/// The first value of each counts. The numbers are the goals, as ratios to plain traffic.
const MEASUREMENTS: [(&str, &str, Measurement); 3] = [
    ("TCP, 1 stream, Gbit/s", "0.90", |ends, effort| measure::streams(ends, 1, effort.duration)),
    ("TCP, 4 streams, Gbit/s", "0.90", |ends, effort| measure::streams(ends, 4, effort.duration)),
    ("TCP request/response p50, us", "1.15", |ends, effort| {
        measure::tcp_round_trips(ends, effort.round_trips)
    }),
];

pub(crate) fn print(effort: &Effort) -> Result<()> {
    report::progress("making the labs");
    let lab = || Lab::new(Topology::back_to_back());
    let labs = [lab()?, lab()?, lab()?];
    let tunnels = labs.iter().map(Tunnel::on_all).collect::<Result<Vec<_>>>()?;
    let paths = [plain(&labs[0], &tunnels[0])?, plain(&labs[1], &tunnels[1])?, overlay(&labs[2])?];
    for (node, tunnel) in labs[1].nodes::<2>().iter().zip(&tunnels[1]) {
        node.netns().ip(&format!("link set {} gso_max_segs 1", tunnel.device()))?;
    }
    for ends in &paths {
        eventually("the path works", TIMEOUT, || {
            Ping::to(ends.server_address.ip()).all_answered(&ends.client)
        })?;
    }
    let kind = match tunnels[0][0].is_in_kernel() {
        true => "the kernel's WireGuard".to_owned(),
        false => command::output(Command::new("wireguard-go").arg("--version"))?,
    };
    println!("\nthrough {}", kind.lines().next().unwrap_or_default());
    println!(
        "{:<36}{:>9}{:>9}{:>9}{:>9}{:>7}",
        format!("medians of {} rounds", effort.rounds),
        "plain",
        "no GSO",
        "overlay",
        "ratio",
        "goal"
    );
    for (name, goal, run) in MEASUREMENTS {
        let mut rounds = [Vec::new(), Vec::new(), Vec::new()];
        for round in 1..=effort.rounds {
            report::progress(&format!("{name}: round {round} of {}", effort.rounds));
            for (ends, values) in paths.iter().zip(&mut rounds) {
                values.push(*run(ends, effort)?.first().context("no value")?);
            }
        }
        report::progress("");
        let [plain, no_gso, overlay] = rounds.map(|values| report::median(&values));
        println!("{name:<36}{plain:>9.2}{no_gso:>9.2}{overlay:>9.2}{:>9.2}{goal:>7}", overlay / plain);
    }
    Ok(())
}

/// Two hosts without an agent.
fn plain(lab: &Lab, tunnels: &[Tunnel]) -> Result<ClientServer> {
    let nodes = lab.nodes::<2>();
    let inner = |index: usize| IpAddr::from([10, 99, 0, 1 + u8::from(index == 1)]);
    for (index, (node, tunnel)) in nodes.iter().zip(tunnels).enumerate() {
        let (device, key) = (tunnel.device(), lab.folder().join(format!("key{index}")));
        if tunnel.is_in_kernel() {
            node.netns().ip(&format!("link add {device} type wireguard"))?;
        }
        std::fs::write(&key, command::output(Command::new("wg").arg("genkey"))?)?;
        tunnel.wg("set", &["listen-port", &PORT.to_string(), "private-key", &key.display().to_string()])?;
        node.netns().ip(&format!("address add {}/24 dev {device}", inner(index)))?;
        node.netns().ip(&format!("link set {device} mtu {MTU} up"))?;
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let (key, endpoint) =
            (tunnels[other].wg("show", &["public-key"])?, SocketAddr::new(nodes[other].addr(), PORT));
        let allowed = inner(other).to_string();
        tunnels[own]
            .wg("set", &["peer", key.trim(), "endpoint", &endpoint.to_string(), "allowed-ips", &allowed])?;
    }
    let [client, server] = nodes.map(|node| node.netns().clone());
    Ok(ClientServer { client, server, server_address: SocketAddr::new(inner(1), 0), published_address: None })
}

fn overlay(lab: &Lab) -> Result<ClientServer> {
    let nodes = lab.nodes::<2>();
    lab.form_cluster()?;
    nodes[0].ctl(&["cluster", "encryption", "on"])?;
    nodes[0].ctl(&["network", "create", "bench"])?;
    let (near, far) =
        (lab.attach(nodes[0], "bench", "near", &[])?, lab.attach(nodes[1], "bench", "far", &[])?);
    let server_address = SocketAddr::new(far.ip4(), 0);
    Ok(ClientServer { client: near.netns, server: far.netns, server_address, published_address: None })
}
