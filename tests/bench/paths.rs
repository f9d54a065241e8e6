//! The paths between two nodes that the benchmark compares.
//!
//! Each path has two nodes of its own, connected by a veth pair, so that no path is slowed down by what another one
//! needs: programs on the underlay device, a bridge with its hooks, or a second VXLAN port, with which the kernel's GRO
//! takes longer to find the right one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use overlay_harness::{Lab, Netns, Node, eventually};

use crate::compare::Label;
use crate::floor_programs::{self, EndpointDevice};
use crate::measure::{self, ClientServer};

/// The names of the paths that [`overlay`] and a [`GuardedNetwork`] usually have.
pub(crate) const OVERLAY: &str = "Overlay";
pub(crate) const GUARDED: &str = "virtual address and policies";

/// The underlay's device, on every node.
pub(crate) const UNDERLAY: &str = "eth0";

/// The classic layout's bridge, on every node.
pub(crate) const BRIDGE: &str = "cbr0";

/// A path between a client and a server in two network namespaces.
#[derive(Clone)]
pub(crate) struct NetworkPath {
    pub(crate) name: &'static str,
    /// Whether it belongs to the [other version](crate::beside).
    pub(crate) is_beside: bool,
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
        let ends = ClientServer::new(client, server, SocketAddr::new(address, 0));
        Self { name, is_beside: false, nodes, ends }
    }

    /// The same over the two nodes of a lab.
    pub(crate) fn in_lab(name: &'static str, lab: &Lab, ends: [Netns; 2], address: IpAddr) -> Self {
        Self::new(name, lab.nodes().map(|node| node.netns().clone()), ends, address)
    }

    /// The path between the two nodes of a lab themselves.
    pub(crate) fn between_hosts(name: &'static str, lab: &Lab) -> Self {
        let nodes = lab.nodes::<2>();
        Self::in_lab(name, lab, nodes.map(|node| node.netns().clone()), nodes[1].addr())
    }

    /// Lets the client connect to a virtual address or a published port.
    pub(crate) fn through(self, address: impl Into<SocketAddr>) -> Self {
        Self { ends: self.ends.through(address), ..self }
    }

    pub(crate) fn label(&self) -> Label {
        Label { name: self.name, is_beside: self.is_beside }
    }

    /// Waits until the server answers.
    pub(crate) fn wait_until_open(&self) -> Result<()> {
        let what = format!("the path {:?} is open", self.name);
        eventually(&what, 6 * measure::TIMEOUT, || measure::tcp_round_trips(&self.ends, 1)).map(drop)
    }
}

/// Limits the underlay to frames of 1500 bytes. The sender segments packets before the underlay, and the receiver
/// merges them again.
pub(crate) fn limit_frames_to_wire_size(paths: &[NetworkPath]) -> Result<()> {
    for path in paths {
        for node in &path.nodes {
            ethtool(node, UNDERLAY, "tso off gro on")?;
        }
        ensure_wire_sized_frames(&path.ends, &path.nodes[1]).context(path.name)?;
    }
    Ok(())
}

/// Checks that the frames which a node receives on this path are not larger than on a wire.
pub(crate) fn ensure_wire_sized_frames(ends: &ClientServer, node: &Netns) -> Result<()> {
    let before = received_counters(node)?;
    measure::stream(ends, Duration::from_millis(50))?;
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

/// Forms a cluster of the lab's two nodes, and attaches an endpoint on each.
pub(crate) fn overlay(lab: &Lab) -> Result<NetworkPath> {
    lab.form_cluster()?;
    lab.all_nodes()[0].ctl(&["network", "create", "bench"])?;
    between_endpoints(lab, OVERLAY, "bench")
}

/// Attaches an endpoint to a network on each of the lab's two nodes.
pub(crate) fn between_endpoints(lab: &Lab, name: &'static str, network: &str) -> Result<NetworkPath> {
    let nodes = lab.nodes::<2>();
    let ends = [lab.attach(nodes[0], network, "near", &[])?, lab.attach(nodes[1], network, "far", &[])?];
    let address = ends[1].ip4();
    let path = NetworkPath::in_lab(name, lab, ends.map(|end| end.netns), address);
    path.wait_until_open()?;
    Ok(path)
}

/// A network whose endpoints have a policy for both directions, and reach each other through virtual addresses.
pub(crate) struct GuardedNetwork<'a> {
    lab: &'a Lab,
    services: u8,
}

impl<'a> GuardedNetwork<'a> {
    pub(crate) const NAME: &'static str = "guarded";
    pub(crate) const SUBNET: &'static str = "10.89.0.0/24";
    /// The policy's rule for each direction. The servers listen on any free port.
    pub(crate) const RULE: &'static str = "network=guarded port 1024-65535,1024-65535/udp";

    /// The lab must have a cluster.
    pub(crate) fn create(lab: &'a Lab) -> Result<Self> {
        let manager = &lab.all_nodes()[0];
        let network = Self::without_policy(lab)?;
        let selector = format!("network={}", Self::NAME);
        let rules = ["--for", &selector, "--in", Self::RULE, "--out", Self::RULE, "--wait"];
        manager.ctl(&[&["policy", "create", Self::NAME][..], &rules].concat())?;
        Ok(network)
    }

    /// Creates only the network, for a comparison.
    pub(crate) fn without_policy(lab: &'a Lab) -> Result<Self> {
        lab.all_nodes()[0].ctl(&["network", "create", Self::NAME, "--subnet", Self::SUBNET])?;
        Ok(Self { lab, services: 0 })
    }

    /// The virtual address of the service with this number.
    pub(crate) const fn virtual_address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 89, 0, 200 + number)
    }

    /// Adds a client on the first node, and a service with a backend on the second one.
    pub(crate) fn path(&mut self, name: &'static str) -> Result<NetworkPath> {
        self.services += 1;
        let [near, far] = self.lab.nodes();
        let service = format!("service{}", self.services);
        let address = Self::virtual_address(self.services);
        // The backend listens only while it is measured.
        let options = ["--network", Self::NAME, "--vip", &address.to_string(), "--health", "none"];
        near.ctl(&[&["service", "create", &service][..], &options].concat())?;
        let client = self.lab.attach(near, Self::NAME, &format!("{service}-client"), &[])?;
        let backend =
            self.lab.attach(far, Self::NAME, &format!("{service}-backend"), &["--service", &service])?;
        let ends = [client.netns, backend.netns.clone()];
        Ok(NetworkPath::in_lab(name, self.lab, ends, backend.ip4()).through((address, 0)))
    }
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
pub(crate) fn bare(lab: &Lab) -> Result<NetworkPath> {
    Ok(NetworkPath { name: "bare hosts", ..without_agents(lab, "bare")? })
}

/// The same under a name that also suits a namespace.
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

pub(crate) fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// An address that RFC 5737 reserves for documentation, so nobody uses it.
pub(crate) fn underlay_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 1 + u8::from(index == 1))
}

pub(crate) fn ethtool(netns: &Netns, device: &str, features: &str) -> Result<()> {
    let mut ethtool = Command::new("ethtool");
    netns.output(ethtool.args(["-K", device]).args(features.split_whitespace())).map(drop)
}

/// Gives a node a stateful firewall that admits the benchmarks' ports, and waits until its agent asks that firewall.
pub(crate) fn load_firewall(node: &Node) -> Result<()> {
    let nft = |line: &str| node.netns().output(Command::new("nft").arg(line));
    nft("table inet filter; flush table inet filter; table inet filter { chain input { \
         type filter hook input priority 0; policy drop; ct state established,related accept; iifname lo accept; \
         th dport { 2377, 4789, 7946, 8080-8083 } accept; th sport 2377 accept; meta l4proto ipv6-icmp accept; }; }")?;
    eventually("the agent asks the firewall", measure::TIMEOUT, || nft("list table ip6 overlay_screen"))
        .map(drop)
}

pub(crate) fn to_ipv4(address: IpAddr) -> Result<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(address) => anyhow::bail!("{address} is not an IPv4 address"),
    }
}

/// The number of packets on a node's underlay device to which XDP has given one of these verdicts, by veth's names for them.
pub(crate) fn xdp_count(node: &Netns, verdicts: &[&str]) -> Result<u64> {
    let listed = node.output(Command::new("ethtool").args(["-S", UNDERLAY]))?;
    let counters = listed.lines().filter_map(|line| line.split_once("_xdp_")?.1.split_once(": "));
    counters.filter(|(name, _)| verdicts.contains(name)).map(|(_, count)| Ok(count.parse::<u64>()?)).sum()
}

pub(crate) fn has_ipvs(netns: &Netns) -> bool {
    // The kernel loads the module when somebody asks for its family of netlink messages.
    netns.output(Command::new("genl").args(["ctrl", "get", "name", "IPVS"])).is_ok()
}
