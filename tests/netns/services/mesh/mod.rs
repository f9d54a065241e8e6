//! The routing mesh: a client outside of the cluster reaches a published port on every node. The backends see the
//! client's own address or, with SNAT, the address of the node that the client connected to.

mod affinity;
mod allow_from;
mod anycast;
mod balancing;
#[cfg(feature = "kernels")]
mod bonds;
mod connection_errors;
mod containers;
mod endpoint_clients;
mod firewalls;
pub(crate) mod grace_period;
mod hooks;
mod host_clients;
mod host_mode;
mod host_programs;
mod mtu;
mod nat64;
mod new_backends;
mod port_ranges;
mod published_addresses;
#[cfg(feature = "long")]
mod real_ports;
mod recreated_device;
mod return_path;
mod shut_out;
mod source_ports;
mod transfers;
mod unpublished_devices;
mod vpn_clients;

#[cfg(feature = "long")]
pub(crate) use transfers::transfer_a_gigabyte;

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Node, Topology, eventually};

use crate::steps::{TIMEOUT, create_network};

/// The port that the backends listen on.
pub(crate) const TARGET_PORT: u16 = 80;

pub(crate) const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// The number of conversations with one target. With so many, each of a few backends gets at least one.
const CONVERSATIONS: usize = 64;

/// The BPF hook that the routing mesh runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    Tc,
    Xdp,
}

impl Hook {
    /// A topology of three nodes whose routing mesh runs on this hook.
    pub(crate) fn three_nodes(self) -> Topology {
        match self {
            Self::Tc => Topology::of(3).config("mesh_hook = \"tc\"\n"),
            Self::Xdp => Topology::of(3).config("mesh_hook = \"xdp\"\n").for_xdp(),
        }
    }

    /// Checks that the mesh runs on this hook at `node`, which has no backend and has forwarded clients' packets: its
    /// underlay device counts packets that XDP redirected if and only if the hook is XDP.
    pub(crate) fn verify_on(self, node: &Node) -> Result<()> {
        let mesh = node.status()?.mesh.context("the status does not show the mesh")?;
        ensure!(mesh.hook.eq_ignore_ascii_case(&format!("{self:?}")), "{mesh:?}");
        let redirected = xdp_redirects(node)?;
        ensure!((redirected > 0) == (self == Self::Xdp), "XDP redirected {redirected} packets");
        Ok(())
    }
}

/// How many packets XDP redirected out of the node's underlay device. This includes packets that were then lost because
/// the receiver's ring was full.
fn xdp_redirects(node: &Node) -> Result<u64> {
    let counters = node.netns().output(Command::new("ethtool").args(["-S", "eth0"]))?;
    let numbers = counters.lines().filter_map(|line| line.trim().split_once(": "));
    let redirected = numbers.filter(|(name, _)| name.ends_with("_xdp_redirect"));
    Ok(redirected.filter_map(|(_, number)| number.parse::<u64>().ok()).sum())
}

/// Adds an external client to the lab, makes all nodes one cluster, and creates the network `blue` with an IPv4 and an
/// IPv6 subnet.
pub(crate) fn cluster_with_client(lab: &Lab) -> Result<ExternalNetwork> {
    let external = ExternalNetwork::of(lab)?;
    lab.form_cluster()?;
    let nodes: Vec<_> = lab.all_nodes().iter().collect();
    create_network(nodes[0], "blue", &[], &nodes)?;
    Ok(external)
}

/// Creates a service in the network `blue` and publishes it on `port` over TCP and UDP. Its backends see the client's
/// own address.
pub(crate) fn create_service(at: &Node, name: &str, port: u16) -> Result<()> {
    create_service_expecting(at, name, port, ExpectedSource::Client)
}

/// As [`create_service`], but the backends see the source address that `expected_source` describes.
pub(crate) fn create_service_expecting(
    at: &Node,
    name: &str,
    port: u16,
    expected_source: ExpectedSource,
) -> Result<()> {
    let [tcp, udp] = PROTOCOLS.map(|protocol| format!("{port}:{TARGET_PORT}/{protocol}"));
    let source_ip = match expected_source {
        ExpectedSource::Client => "preserve",
        ExpectedSource::Target | ExpectedSource::Address(_) => "snat",
    };
    let publish = ["--publish", &tcp, "--publish", &udp, "--source-ip", source_ip];
    at.ctl(&[&["service", "create", name, "--network", "blue"], &publish[..]].concat()).map(drop)
}

/// A backend of a service: its endpoint, and the server that runs in it.
pub(crate) struct RunningBackend {
    pub(crate) endpoint: LabEndpoint,
    #[cfg_attr(not(feature = "long"), expect(dead_code, reason = "the server stops when it is dropped"))]
    server: EchoServer,
}

impl RunningBackend {
    /// Kills the container without detaching the endpoint: stops the server, then deletes the network namespace.
    #[cfg(feature = "long")]
    pub(crate) fn kill(self) -> Result<()> {
        drop(self.server);
        self.endpoint.netns.delete()
    }
}

/// Attaches a backend to a service. Its server has the name of the endpoint, and listens before the endpoint is
/// attached, so the first client is answered.
pub(crate) fn attach_backend(
    lab: &Lab,
    node: &Node,
    service: &str,
    name: &str,
    weight: &str,
) -> Result<RunningBackend> {
    let netns = lab.namespace(&format!("blue-{name}"))?;
    let server = EchoServer::start(&netns, name, TARGET_PORT)?;
    let row = node.attach(&netns, "blue", name, &["--service", service, "--weight", weight])?;
    Ok(RunningBackend { endpoint: LabEndpoint { netns, row }, server })
}

/// A published port at the IPv4 and IPv6 addresses of these nodes, over TCP and UDP.
pub(crate) fn targets(nodes: &[&Node], port: u16) -> Vec<(Protocol, SocketAddr)> {
    let mut targets = Vec::new();
    for protocol in PROTOCOLS {
        for ipv6 in [false, true] {
            let addresses = nodes.iter().map(|node| node.address(ipv6));
            targets.extend(addresses.map(|address| (protocol, SocketAddr::new(address, port))));
        }
    }
    targets
}

/// Waits until clients of each target reach exactly these backends, which must see the client's own address.
pub(crate) fn wait_for_backends(
    external: &ExternalNetwork,
    targets: &[(Protocol, SocketAddr)],
    backends: &[&str],
) -> Result<()> {
    wait_for_backends_expecting(external, ExpectedSource::Client, targets, backends)
}

/// As [`wait_for_backends`], but the backends must see the source address that `expected_source` describes.
pub(crate) fn wait_for_backends_expecting(
    external: &ExternalNetwork,
    expected_source: ExpectedSource,
    targets: &[(Protocol, SocketAddr)],
    backends: &[&str],
) -> Result<()> {
    for (protocol, target) in targets {
        eventually(&format!("{protocol} to {target} reaches the backends {backends:?}"), TIMEOUT, || {
            let counts =
                ask_often_expecting(external.client(), expected_source, *protocol, *target, CONVERSATIONS)?;
            ensure!(counts.keys().eq(backends), "conversations per backend: {counts:?}");
            Ok(())
        })?;
    }
    Ok(())
}
