//! Virtual machines whose NICs segment plain TCP, but no VXLAN. Overlay runs in both of its formats, beside both layouts of Flannel.
//!
//! A host's frames of 64 KB are cut by the switch and merged again by the receiver, all on the core that is measured. VXLAN is cut
//! before it leaves the host.

use std::process::Command;

use anyhow::Result;
use overlay_harness::{Lab, Netns, Topology};

use crate::beside::Labs;
use crate::compare::Goal::{ToBeside, ToFirstPath};
use crate::compare::{self, Figure, Measurement, ROUND_TRIP, STREAM};
use crate::paths::{self, BRIDGE, NetworkPath, OVERLAY, UNDERLAY};
use crate::report::progress;
use crate::{Effort, measure};

const DIRECT: &str = "Overlay with direct routing";

const RESPONSE: Measurement = Measurement {
    figure: Figure::new("a response of 20 KB", "us"),
    run: |ends, _| measure::response_time(ends, 20_000),
    ..ROUND_TRIP
};
const MEASUREMENTS: [Measurement; 3] = [
    STREAM.with_goals(&[(DIRECT, ToFirstPath(0.88))]),
    RESPONSE.with_goals(&[(DIRECT, ToFirstPath(1.27))]),
    ROUND_TRIP.with_goals(&[(DIRECT, ToFirstPath(1.22)), (OVERLAY, ToBeside(1.01))]),
];

const MASQUERADE: &str = "table ip nat { chain out { type nat hook postrouting priority srcnat; \
    ip saddr 10.99.0.0/16 ip daddr != 10.99.0.0/16 masquerade; }; }";

pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    compare::check_filter(filter, &MEASUREMENTS.map(|measurement| measurement.figure.name))?;
    progress("making the labs");
    let topology = Topology::of(2).without_capture();
    let [bare, bridged, routed] = [Lab::new(topology)?, Lab::new(topology)?, Lab::new(topology)?];
    let (labs, direct) = (Labs::new(topology)?, Lab::new(topology.config("direct_routing = true"))?);
    [&bare, &bridged, &routed, &direct].into_iter().chain(labs.all()).try_for_each(emulate_nics)?;
    let mut paths =
        vec![NetworkPath::between_hosts("bare hosts", &bare), with_vxlan(&bridged)?, with_routes(&routed)?];
    paths.extend(labs.paths(|lab| Ok([paths::overlay(lab)?]))?);
    paths.push(NetworkPath { name: DIRECT, ..paths::overlay(&direct)? });
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;
    compare::heading("between virtual machines");
    compare::measure_all(&MEASUREMENTS, filter, &paths, effort)
}

fn emulate_nics(lab: &Lab) -> Result<()> {
    lab.all_nodes().iter().try_for_each(|node| {
        paths::ethtool(
            node.netns(),
            UNDERLAY,
            "tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off gro on",
        )?;
        paths::ethtool(lab.switch()?, node.name(), "tso off gro off")
    })
}

/// Flannel's default: a bridge on each host, and VXLAN between both.
pub(crate) fn with_vxlan(lab: &Lab) -> Result<NetworkPath> {
    let (nodes, containers) = (lab.nodes::<2>(), containers(lab)?);
    for (index, (node, container)) in nodes.iter().zip(&containers).enumerate() {
        let vteps = [paths::to_ipv4(node.addr())?, paths::to_ipv4(nodes[1 - index].addr())?];
        paths::bridge_and_vxlan(node.netns(), index, vteps)?;
        paths::connect_to_bridge(node.netns(), container, index)?;
    }
    Ok(NetworkPath::in_lab("a bridge with VXLAN", lab, containers, paths::endpoint_address(1).into()))
}

/// Flannel's `DirectRouting`: a subnet on each host's bridge, and a route to the other one's.
pub(crate) fn with_routes(lab: &Lab) -> Result<NetworkPath> {
    let (nodes, containers) = (lab.nodes::<2>(), containers(lab)?);
    for (own, (node, container)) in nodes.iter().zip(&containers).enumerate() {
        let (other, peer) = (1 - own, nodes[1 - own].addr());
        node.netns().sysctl("net.ipv4.ip_forward", "1")?;
        node.netns().ip_batch(&format!(
            "link add {BRIDGE} up type bridge
             address add 10.99.{own}.1/24 dev {BRIDGE}
             link add cveth0 mtu 1450 type veth peer name eth0 mtu 1450 netns {container}
             link set cveth0 master {BRIDGE} up
             route add 10.99.{other}.0/24 via {peer}"
        ))?;
        container.ip_batch(&format!(
            "address add 10.99.{own}.2/24 dev eth0\nlink set eth0 up\nroute add default via 10.99.{own}.1"
        ))?;
    }
    Ok(NetworkPath::in_lab("routes without encapsulation", lab, containers, [10, 99, 1, 2].into()))
}

/// A container for each host. Flannel gives the hosts one rule that masquerades.
fn containers(lab: &Lab) -> Result<[Netns; 2]> {
    for node in lab.all_nodes() {
        node.netns().output(Command::new("nft").arg(MASQUERADE))?;
    }
    Ok([lab.namespace("near")?, lab.namespace("far")?])
}
