//! The ways to the backend that the benchmark compares. Each has a lab of its own, so that no layout is slowed down by
//! what another one needs.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Topology};

use crate::measure::ClientServer;
use crate::paths::{self, BRIDGE, NetworkPath, UNDERLAY, ethtool, to_ipv4};
use crate::switch;

/// The port on which the backend listens.
const BACKEND_PORT: u16 = 80;
/// The first published port. Each way to treat the client's address has its own port.
const PUBLISHED_PORT: u16 = 8080;

/// A hook for the routing mesh.
pub(super) struct Hook {
    name: &'static str,
    config: &'static str,
    /// The names of its paths: the one that preserves the client's address, and the one with SNAT.
    pub(super) paths: [&'static str; 2],
}

pub(super) const TC: Hook = Hook { name: "tc", config: "mesh_hook = \"tc\"\n", paths: ["tc", "tc, SNAT"] };
pub(super) const XDP: Hook =
    Hook { name: "xdp", config: "mesh_hook = \"xdp\"\n", paths: ["XDP", "XDP, SNAT"] };

pub(super) const XDP_AND_FIREWALL: Hook = Hook { paths: ["XDP, a firewall", "XDP, SNAT, a firewall"], ..XDP };

/// The path of a client with IPv6, whose backend has only IPv4.
const TRANSLATED: &str = "XDP, IPv6 translated";

/// One way to the backend.
struct Layout {
    name: &'static str,
    ends: ClientServer,
}

/// A lab with two nodes and a client, in which one or more layouts are set up.
pub(super) struct LayoutLab {
    pub(super) paths: Vec<NetworkPath>,
    /// The hook in which the routing mesh must have run.
    hook: Option<&'static str>,
    lab: Lab,
    /// The switch between the machines. It forwards until this value is dropped.
    _switch: Ebpf,
}

impl LayoutLab {
    /// The client connects directly to the backend's node.
    pub(super) fn bare() -> Result<Self> {
        Self::new("", None, |lab, client| {
            let [_, backend_node] = lab.nodes();
            let server_address = SocketAddr::new(backend_node.addr(), 0);
            let ends = ClientServer::new(client, backend_node.netns().clone(), server_address);
            Ok(vec![Layout { name: "directly to the backend's node", ends }])
        })
    }

    /// Each node has a bridge and a VXLAN device. The ingress node translates source and destination with nftables.
    pub(super) fn nftables() -> Result<Self> {
        Self::new("", None, |lab, client| {
            let container = lab.namespace("container")?;
            let address = set_up_nftables(lab, &container)?;
            let [ingress, _] = lab.nodes();
            let ends = ClientServer::new(client, container, (address, BACKEND_PORT).into())
                .through((ingress.addr(), PUBLISHED_PORT));
            Ok(vec![Layout { name: "nftables", ends }])
        })
    }

    /// The routing mesh in one hook, with one service that preserves the client's address and one that uses SNAT.
    pub(super) fn mesh(hook: &Hook) -> Result<Self> {
        Self::new(hook.config, Some(hook.name), |lab, client| {
            let [ingress, backend_node] = lab.nodes();
            lab.form_cluster()?;
            ingress.ctl(&["network", "create", "bench"])?;
            if hook.paths == XDP_AND_FIREWALL.paths {
                paths::load_firewall(ingress)?;
            }
            let mut services = vec![(hook.paths[0], "preserve"), (hook.paths[1], "snat")];
            services.extend((hook.paths == XDP.paths).then_some((TRANSLATED, "preserve")));
            let mut layouts = Vec::new();
            for (port, (name, source)) in (PUBLISHED_PORT..).zip(services) {
                let [tcp, udp] = ["tcp", "udp"].map(|protocol| format!("{port}:{BACKEND_PORT}/{protocol}"));
                let service = &format!("port{port}");
                let create = ["service", "create", service, "--network", "bench", "--source-ip", source];
                // The backend listens only while it is measured.
                let options = ["--publish", &tcp, "--publish", &udp, "--health", "none"];
                ingress.ctl(&[&create[..], &options].concat())?;
                let backend = lab.attach(backend_node, "bench", service, &["--service", service])?;
                let server = SocketAddr::from((backend.ip4(), BACKEND_PORT));
                let ends = ClientServer::new(client.clone(), backend.netns.clone(), server);
                layouts
                    .push(Layout { name, ends: ends.through((ingress.address(name == TRANSLATED), port)) });
            }
            Ok(layouts)
        })
    }

    fn new(
        config: &'static str,
        hook: Option<&'static str>,
        build: impl FnOnce(&Lab, Netns) -> Result<Vec<Layout>>,
    ) -> Result<Self> {
        let lab = Lab::new(Topology::of(2).default_flow_table().without_capture().config(config))?;
        // The client is connected to the nodes' link.
        let client = ExternalNetwork::of(&lab)?.router().clone();
        // The client opens so many connections that it needs ports again which it has just used.
        client.sysctl("net.ipv4.ip_local_port_range", "1024 65535")?;
        client.sysctl("net.ipv4.tcp_tw_reuse", "1")?;
        let [one, two] = lab.nodes().map(Node::netns);
        let machines = [("n1", one), ("n2", two), ("router", &client)];
        for (_, machine) in machines {
            // Each link carries frames of at most 1500 bytes. The sender segments packets, and the receiver merges
            // them.
            ethtool(machine, UNDERLAY, "tso off tx off gro on")?;
        }
        let _switch = switch::attach(lab.switch()?, machines)?;
        let mut paths = Vec::new();
        for Layout { name, ends } in build(&lab, client.clone())? {
            let path = NetworkPath { name, is_beside: false, nodes: [one.clone(), two.clone()], ends };
            path.wait_until_open()?;
            paths::ensure_wire_sized_frames(&path.ends, two).context(name)?;
            paths.push(path);
        }
        Ok(Self { paths, hook, lab, _switch })
    }

    /// Checks that the routing mesh ran in the hook that the layout's name says.
    pub(super) fn ensure_hook(&self) -> Result<()> {
        let Some(hook) = self.hook else { return Ok(()) };
        let [ingress, _] = self.lab.nodes();
        let mesh = ingress.status()?.mesh.context("the node's status has no mesh")?;
        ensure!(mesh.hook.eq_ignore_ascii_case(hook), "{mesh:?}");
        let sent = paths::xdp_count(ingress.netns(), &["redirect"])?;
        ensure!((sent > 0) == (hook == "xdp"), "XDP sent {sent} packets");
        Ok(())
    }
}

/// Creates the classic layout with a container on the second node, and makes the first node translate packets for the
/// published port to the container's address.
fn set_up_nftables(lab: &Lab, container: &Netns) -> Result<IpAddr> {
    let [ingress, backend_node] = lab.nodes();
    let [first, second] = [to_ipv4(ingress.addr())?, to_ipv4(backend_node.addr())?];
    paths::bridge_and_vxlan(ingress.netns(), 0, [first, second])?;
    paths::configure(ingress.netns(), BRIDGE, 0)?;
    paths::bridge_and_vxlan(backend_node.netns(), 1, [second, first])?;
    paths::connect_to_bridge(backend_node.netns(), container, 1)?;
    let address = paths::endpoint_address(1);
    ingress.netns().sysctl("net.ipv4.ip_forward", "1")?;
    let rules = format!(
        "table ip published {{
             chain to {{
                 type nat hook prerouting priority dstnat
                 meta l4proto {{ tcp, udp }} th dport {PUBLISHED_PORT} dnat to {address}:{BACKEND_PORT}
             }}
             chain from {{
                 type nat hook postrouting priority srcnat
                 oifname {BRIDGE} ct status dnat masquerade
             }}
         }}"
    );
    ingress.netns().output(Command::new("nft").arg(rules))?;
    Ok(address.into())
}
