//! The four paths between two nodes that the benchmark compares.
//!
//! Each path has two nodes of its own, connected by a veth pair, so that no path is slowed down by what another one
//! needs: programs on the underlay device, a bridge with its hooks, or a second VXLAN port, with which the kernel's GRO
//! takes longer to find the right one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use overlay_harness::{Lab, LabEndpoint, Netns, Node};

use crate::floor_programs::EndpointDevice;
use crate::measure::ClientServer;
use crate::{beside, floor_programs};

/// The index of the overlay in [`NetworkPaths::all`].
pub(crate) const OVERLAY: usize = 2;

/// The underlay's device, on every node.
pub(crate) const UNDERLAY: &str = "eth0";

/// The classic layout's bridge, on every node.
pub(crate) const BRIDGE: &str = "cbr0";

/// A path between a client and a server in two network namespaces.
pub(crate) struct NetworkPath {
    pub(crate) name: &'static str,
    /// The nodes, which the underlay connects.
    pub(crate) nodes: [Netns; 2],
    pub(crate) ends: ClientServer,
}

impl NetworkPath {
    /// A path from a client to the server with this address.
    pub(crate) fn new(
        name: &'static str,
        nodes: [Netns; 2],
        [client, server]: [Netns; 2],
        address: IpAddr,
    ) -> Self {
        let ends = ClientServer {
            client,
            server,
            server_address: SocketAddr::new(address, 0),
            published_address: None,
        };
        Self { name, nodes, ends }
    }

    /// The path between the two nodes of a lab themselves.
    pub(crate) fn between_hosts(name: &'static str, lab: &Lab) -> Self {
        let nodes = lab.nodes::<2>();
        let hosts = nodes.map(|node| node.netns().clone());
        Self::new(name, hosts.clone(), hosts, nodes[1].addr())
    }
}

/// Limits the underlay to frames of 1500 bytes. The sender segments packets before the underlay, and the receiver
/// merges them again.
pub(crate) fn limit_frames_to_wire_size(paths: &[NetworkPath]) -> Result<()> {
    set_offloads(paths, "tso off gro on")?;
    for path in paths {
        ensure_wire_sized_frames(&path.ends, &path.nodes[1])
            .with_context(|| format!("over the {} path", path.name))?;
    }
    Ok(())
}

/// Restores the default offloads of veth pairs, with which large frames cross the underlay.
pub(crate) fn reset_offloads(paths: &[NetworkPath]) -> Result<()> {
    set_offloads(paths, "tso on gro off")
}

fn set_offloads(paths: &[NetworkPath], features: &str) -> Result<()> {
    for node in paths.iter().flat_map(|path| &path.nodes) {
        let mut ethtool = Command::new("ethtool");
        node.output(ethtool.args(["-K", UNDERLAY]).args(features.split_whitespace()))?;
    }
    Ok(())
}

/// Checks that the frames which a node receives on this path are not larger than on a wire.
pub(crate) fn ensure_wire_sized_frames(ends: &ClientServer, node: &Netns) -> Result<()> {
    let before = received_counters(node)?;
    crate::measure::streams(ends, 1, std::time::Duration::from_millis(50))?;
    let after = received_counters(node)?;
    let average = (after.1 - before.1) / (after.0 - before.0).max(1);
    ensure!(average <= 1514, "the underlay carries frames of {average} bytes");
    Ok(())
}

/// The numbers of packets and bytes that a node has received on the underlay device.
fn received_counters(node: &Netns) -> Result<(u64, u64)> {
    let text = node.output(Command::new("cat").arg("/proc/net/dev"))?;
    let line = text.lines().find_map(|line| line.trim().strip_prefix(&format!("{UNDERLAY}:")));
    let mut numbers = line.context("no such device")?.split_whitespace().map(str::parse);
    let (Some(bytes), Some(packets)) = (numbers.next(), numbers.next()) else {
        anyhow::bail!("/proc/net/dev has too few columns");
    };
    Ok((packets?, bytes?))
}

pub(crate) struct NetworkPaths {
    paths: Vec<NetworkPath>,
    /// The host's end of the endpoint's veth pair, by node.
    pub(crate) host_ends: [String; 2],
    /// The floor's programs. They stay attached until this value is dropped.
    _floor: [Ebpf; 2],
    _beside: Option<Lab>,
}

impl NetworkPaths {
    /// Forms a cluster of the lab's two nodes, and builds the other paths.
    pub(crate) fn build(lab: &Lab) -> Result<Self> {
        crate::report::progress("making the lab");
        let (overlay, host_ends) = overlay(lab)?;
        let (floor, programs) = floor(lab, "floor", &floor_programs::VETH)?;
        let mut paths = vec![without_agents(lab, "bare")?, floor, overlay, classic(lab)?];
        let other = beside::lab()?;
        if let Some(lab) = &other {
            paths.push(NetworkPath { name: beside::NAME, ..self::overlay(lab)?.0 });
        }
        Ok(Self { paths, host_ends, _floor: programs, _beside: other })
    }

    /// All paths, in the same order as in [`crate::report::Row::rounds`].
    pub(crate) fn all(&self) -> &[NetworkPath] {
        &self.paths
    }

    pub(crate) fn overlay(&self) -> &NetworkPath {
        &self.paths[OVERLAY]
    }

    /// The underlay device, on which the overlay's programs run.
    pub(crate) const fn device(&self) -> &'static str {
        UNDERLAY
    }
}

/// Forms a cluster of the lab's two nodes, and attaches an endpoint on each.
pub(crate) fn overlay(lab: &Lab) -> Result<(NetworkPath, [String; 2])> {
    lab.form_cluster()?;
    let nodes = lab.nodes::<2>();
    nodes[0].ctl(&["network", "create", "bench"])?;
    let ends = [lab.attach(nodes[0], "bench", "near", &[])?, lab.attach(nodes[1], "bench", "far", &[])?];
    let host_ends = [host_end(nodes[0], &ends[0])?, host_end(nodes[1], &ends[1])?];
    let address = ends[1].ip4();
    let nodes = nodes.map(|node| node.netns().clone());
    Ok((NetworkPath::new("overlay", nodes, ends.map(|end| end.netns), address), host_ends))
}

/// The host's end of an endpoint's veth pair. The endpoint's device names its index.
fn host_end(node: &Node, endpoint: &LabEndpoint) -> Result<String> {
    let shown = endpoint.netns.ip("-o link show type veth")?;
    let (_, peer) = shown.split_once("@if").context("the endpoint's device has no peer")?;
    let peer: String = peer.chars().take_while(char::is_ascii_digit).collect();
    let devices = node.netns().ip("-o link show type veth")?;
    let line = devices.lines().find_map(|line| line.strip_prefix(&format!("{peer}: ")));
    let name = line.and_then(|line| line.split('@').next()).context("the node lacks the peer")?;
    Ok(name.to_owned())
}

/// Creates two nodes without an agent, connected like the lab's nodes.
fn connected_nodes(lab: &Lab, name: &str) -> Result<[Netns; 2]> {
    let nodes = [lab.namespace(&format!("{name}-1"))?, lab.namespace(&format!("{name}-2"))?];
    let [one, two] = &nodes;
    one.ip(&format!("link add {UNDERLAY} type veth peer name {UNDERLAY} netns {two}"))?;
    for (index, node) in nodes.iter().enumerate() {
        node.ip(&format!("address add {}/24 dev {UNDERLAY}", underlay_address(index)))?;
        node.ip(&format!("link set {UNDERLAY} up"))?;
    }
    Ok(nodes)
}

/// The path between two new nodes that have nothing installed.
pub(crate) fn without_agents(lab: &Lab, name: &'static str) -> Result<NetworkPath> {
    let nodes = connected_nodes(lab, name)?;
    Ok(NetworkPath::new(name, nodes.clone(), nodes, underlay_address(1).into()))
}

/// The path of the floor's programs, see `floor/main.rs`.
pub(crate) fn floor(
    lab: &Lab,
    name: &'static str,
    device: &EndpointDevice,
) -> Result<(NetworkPath, [Ebpf; 2])> {
    let nodes = connected_nodes(lab, name)?;
    let endpoints = [lab.namespace(&format!("{name}-near"))?, lab.namespace(&format!("{name}-far"))?];
    let attached = |index: usize| {
        floor_programs::create_vxlan_device(&nodes[index])?;
        device.connect(&nodes[index], &endpoints[index], index)?;
        nodes[index].run(|| {
            let config =
                floor_programs::FloorConfig::for_node(index, nodes.each_ref(), [0, 1].map(underlay_address))?;
            let mut programs = config.loader().load(floor_programs::PROGRAMS)?;
            (device.attach)(&mut programs)?;
            floor_programs::attach(&mut programs, &[("floor_receive", UNDERLAY)])?;
            Ok(programs)
        })
    };
    let programs = [attached(0)?, attached(1)?];
    Ok((NetworkPath::new(name, nodes, endpoints, endpoint_address(1).into()), programs))
}

/// The layout that Docker's overlay and Flannel create: a veth pair, a bridge and a VXLAN device. The FDB and the
/// neighbour table already have the other endpoint's MAC address, so nothing has to be learned.
pub(crate) fn classic(lab: &Lab) -> Result<NetworkPath> {
    let nodes = connected_nodes(lab, "classic")?;
    let containers = [lab.namespace("container-1")?, lab.namespace("container-2")?];
    for (index, (node, container)) in nodes.iter().zip(&containers).enumerate() {
        bridge_and_vxlan(node, index, [underlay_address(index), underlay_address(1 - index)])?;
        connect_to_bridge(node, container, index)?;
    }
    Ok(NetworkPath::new("classic", nodes, containers, endpoint_address(1).into()))
}

/// Creates a node's bridge, and a VXLAN device in it that leads to the other node.
pub(crate) fn bridge_and_vxlan(
    node: &Netns,
    index: usize,
    [local_vtep, remote_vtep]: [Ipv4Addr; 2],
) -> Result<()> {
    node.ip(&format!("link add {BRIDGE} type bridge"))?;
    node.ip(&format!(
        "link add cvx0 type vxlan id 7 dstport 4789 local {local_vtep} dev {UNDERLAY} nolearning"
    ))?;
    node.ip(&format!("link set cvx0 master {BRIDGE} up"))?;
    node.ip(&format!("link set {BRIDGE} up"))?;
    let fdb = format!("{} dev cvx0 dst {remote_vtep}", format_mac(endpoint_mac(1 - index)));
    node.output(Command::new("bridge").args(["fdb", "append"]).args(fdb.split_whitespace())).map(drop)
}

/// Connects a container to its node's bridge.
pub(crate) fn connect_to_bridge(node: &Netns, container: &Netns, index: usize) -> Result<()> {
    node.ip(&format!("link add cveth0 mtu 1450 type veth peer name eth0 mtu 1450 netns {container}"))?;
    node.ip(&format!("link set cveth0 master {BRIDGE} up"))?;
    configure(container, "eth0", index)
}

/// Configures the addresses of an endpoint in the floor's or the classic layout, and adds the other endpoint to its
/// neighbour table.
pub(crate) fn configure(endpoint: &Netns, device: &str, index: usize) -> Result<()> {
    let (local, remote) = (endpoint_address(index), endpoint_address(1 - index));
    endpoint.ip(&format!("link set {device} address {} up", format_mac(endpoint_mac(index))))?;
    endpoint.ip(&format!("address add {local}/24 dev {device}"))?;
    let mac = format_mac(endpoint_mac(1 - index));
    endpoint.ip(&format!("neighbour add {remote} lladdr {mac} nud permanent dev {device}")).map(drop)
}

pub(crate) fn endpoint_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, 1 + u8::from(index == 1))
}

pub(crate) fn endpoint_mac(index: usize) -> [u8; 6] {
    [2, 0, 0, 0, 1, 1 + u8::from(index == 1)]
}

fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// An address that RFC 5737 reserves for documentation, so nobody uses it.
pub(crate) fn underlay_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 1 + u8::from(index == 1))
}
