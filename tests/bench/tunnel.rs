//! An encrypted cluster, beside two hosts that talk through a WireGuard tunnel of the same kind and MTU. That is the
//! kernel's, or else that of the `wireguard-go` in the `PATH`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, Netns, Topology, Tunnel, command};

use crate::beside::Labs;
use crate::compare::Goal::ToFirstPath;
use crate::compare::{self, Measurement, ROUND_TRIP, STREAM};
use crate::measure::{self, pin_to_first_core};
use crate::paths::{self, GUARDED, GuardedNetwork, NetworkPath};
use crate::report::progress;
use crate::{Effort, http3};

/// The underlay's: Ethernet, a cloud's network that is a tunnel itself, and jumbo frames.
const MTUS: [u16; 3] = [1500, 1450, 9000];
/// The headers of IPv4, UDP and WireGuard.
const OVERHEAD: u16 = 60;
const PORT: u16 = 51820;

const ENDPOINTS: &str = "endpoints";
const PUBLISHED: &str = "published port";
const IPV6: &str = "endpoints, IPv6";

const ONE_STREAM: Measurement = Measurement { figure: STREAM.figure.after_warm_up(), ..STREAM }
    .with_goals(&[(ENDPOINTS, ToFirstPath(0.85)), (GUARDED, ToFirstPath(0.85))]);

/// Measures with the underlay's MTU that the argument names, or else with all of [`MTUS`].
pub(crate) fn print(effort: &Effort, mtu: &str) -> Result<()> {
    if mtu.is_empty() {
        return MTUS.into_iter().try_for_each(|mtu| print_with(effort, mtu));
    }
    let mtu = mtu.parse().ok().filter(|mtu| *mtu >= 1400);
    print_with(effort, mtu.context("that is no MTU for the underlay\nhint: name one of 1400 or more")?)
}

fn print_with(effort: &Effort, mtu: u16) -> Result<()> {
    progress("making the labs");
    let topology = Topology::back_to_back().mtu(mtu);
    let (plain, labs) = (Lab::new(topology)?, Labs::new(topology)?);
    let tunnels = start_tunnels(&plain)?;
    let _tunnels_of_agents = labs.all().iter().map(start_tunnels).collect::<Result<Vec<_>>>()?;
    let mut paths = vec![hosts(&plain, &tunnels, mtu - OVERHEAD)?];
    paths.extend(labs.paths(|lab| encrypted(lab, mtu))?);
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;

    compare::heading(&format!("through {}, over an MTU of {mtu}", kind(&plain, &tunnels[0])?));
    ONE_STREAM.compare(&paths, effort)?;
    paths.iter().try_for_each(|path| print_segments(path, effort))?;
    if mtu == MTUS[0] {
        // A round trip through the tunnel takes several times as long as one in clear.
        ROUND_TRIP.compare(&paths, &Effort { batches: effort.streams, ..*effort })?;
        let downloads = paths.iter().filter(|path| ![GUARDED, IPV6].contains(&path.name));
        http3::DOWNLOAD.compare(&Vec::from_iter(downloads.cloned()), effort)?;
    }
    Ok(())
}

/// Prints how well the receiver's kernel has merged a stream. Each packet that is not merged takes the whole way, and causes more ACKs.
fn print_segments(path: &NetworkPath, effort: &Effort) -> Result<()> {
    let (client, server) = (&path.ends.client, &path.ends.server);
    // The kernel counts what it sends by segments, and what it receives by packets.
    let counts = || {
        anyhow::Ok([
            tcp_count(client, "OutSegs")?,
            tcp_count(server, "InSegs")?,
            tcp_count(client, "InSegs")?,
        ])
    };
    let before = counts()?;
    measure::stream(&path.ends, effort.stream_time)?;
    let after = counts()?;
    let [segments, packets, acks] = [0, 1, 2].map(|n| after[n] - before[n]);
    println!(
        "  {:38}{:5.1} segments in a packet, {:5.1} for an ACK",
        path.name,
        segments / packets,
        segments / acks
    );
    Ok(())
}

fn tcp_count(netns: &Netns, name: &str) -> Result<f64> {
    let text = netns.output(Command::new("cat").arg("/proc/net/snmp"))?;
    let mut rows = text.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let (names, values) = rows.next().zip(rows.next()).context("the kernel has no counters of TCP")?;
    Ok(names.zip(values).find(|(title, _)| *title == name).context("no such counter")?.1.parse()?)
}

/// `wireguard-go` inherits the core on which the clients and servers run, so its work counts in full.
fn start_tunnels(lab: &Lab) -> Result<Vec<Tunnel>> {
    lab.all_nodes()[0].netns().run(|| pin_to_first_core().and_then(|()| Tunnel::on_all(lab)))
}

/// The version that `wireguard-go` prints does not tell whether it has offloads, but its device does.
fn kind(lab: &Lab, tunnel: &Tunnel) -> Result<&'static str> {
    if tunnel.is_in_kernel() {
        return Ok("the kernel's WireGuard");
    }
    let features =
        lab.all_nodes()[0].netns().output(Command::new("ethtool").args(["-k", tunnel.device()]))?;
    Ok(match features.contains("tcp-segmentation-offload: on") {
        true => "wireguard-go with offloads",
        false => "wireguard-go without offloads",
    })
}

/// Two hosts without an agent.
fn hosts(lab: &Lab, tunnels: &[Tunnel], mtu: u16) -> Result<NetworkPath> {
    let nodes = lab.nodes::<2>();
    let inner = |index| IpAddr::from(paths::endpoint_address(index));
    for (index, (node, tunnel)) in nodes.iter().zip(tunnels).enumerate() {
        let (device, key) = (tunnel.device(), lab.folder().join(format!("key{index}")));
        if tunnel.is_in_kernel() {
            node.netns().ip(&format!("link add {device} type wireguard"))?;
        }
        std::fs::write(&key, command::output(Command::new("wg").arg("genkey"))?)?;
        tunnel.wg("set", &["listen-port", &PORT.to_string(), "private-key", &key.display().to_string()])?;
        node.netns().ip(&format!("address add {}/24 dev {device}", inner(index)))?;
        node.netns().ip(&format!("link set {device} mtu {mtu} up"))?;
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let (key, endpoint) =
            (tunnels[other].wg("show", &["public-key"])?, SocketAddr::new(nodes[other].addr(), PORT));
        let allowed = inner(other).to_string();
        tunnels[own]
            .wg("set", &["peer", key.trim(), "endpoint", &endpoint.to_string(), "allowed-ips", &allowed])?;
    }
    Ok(NetworkPath::in_lab("the hosts", lab, nodes.map(|node| node.netns().clone()), inner(1)))
}

fn encrypted(lab: &Lab, mtu: u16) -> Result<[NetworkPath; 4]> {
    let [near, far] = lab.nodes();
    lab.form_cluster()?;
    near.ctl(&["cluster", "encryption", "on"])?;
    near.ctl(&["network", "create", "bench", "--subnet", "10.88.0.0/24", "--subnet", "fd88::/64"])?;
    let (client, server) = (lab.attach(near, "bench", "near", &[])?, lab.attach(far, "bench", "far", &[])?);
    let ends = || [client.netns.clone(), server.netns.clone()];
    Ok([
        NetworkPath::in_lab(ENDPOINTS, lab, ends(), server.ip4()),
        GuardedNetwork::create(lab)?.path(GUARDED)?,
        published(lab, mtu)?,
        NetworkPath::in_lab(IPV6, lab, ends(), server.ip6()),
    ])
}

/// A client on a second card of the first node. Both directions pass that node and the tunnel.
fn published(lab: &Lab, mtu: u16) -> Result<NetworkPath> {
    let ([near, far], client) = (lab.nodes(), lab.namespace("client")?);
    let [of_node, of_client] = [1, 2].map(|host| Ipv4Addr::new(203, 0, 113, host));
    near.netns().ip_batch(&format!(
        "link add eth1 mtu {mtu} type veth peer name eth0 mtu {mtu} netns {client}
         address add {of_node}/24 dev eth1
         link set eth1 up"
    ))?;
    client.ip_batch(&format!("address add {of_client}/24 dev eth0\nlink set eth0 up"))?;
    let options =
        ["--publish", "8080:80", "--publish", "8080:80/udp", "--return", "ingress", "--health", "none"];
    near.ctl(&[&["service", "create", "public", "--network", "bench"][..], &options].concat())?;
    let backend = lab.attach(far, "bench", "backend", &["--service", "public"])?;
    let mut path = NetworkPath::in_lab(PUBLISHED, lab, [client, backend.netns.clone()], backend.ip4());
    path.ends.server_address.set_port(80);
    Ok(path.through((of_node, 8080)))
}
