//! Encrypted clusters. Each test that finds no payload on the wire has sent it in the way in which the first test finds it.

mod firewalls;
mod formats;
pub(crate) mod joining;
#[cfg(any(feature = "long", feature = "kernels"))]
mod long;
#[cfg(feature = "long")]
mod long_clock;
#[cfg(feature = "long")]
mod long_cures;
#[cfg(feature = "long")]
mod long_ipv6_homes;
#[cfg(any(feature = "long", feature = "kernels"))]
mod long_isolation;
#[cfg(feature = "long")]
mod long_nat;
#[cfg(feature = "long")]
mod long_shortcuts;
#[cfg(any(feature = "long", feature = "kernels"))]
mod long_translation;
mod public;
mod tap;
mod translation;
mod wire;

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use etherparse::IpNumber;
use overlay_api::EncryptionState;
use overlay_api::model::Protocol;
use overlay_harness::conversations::LongConversations;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Node, Topology, Tunnel, capture, eventually};

use self::formats::Format;
use crate::services::mesh::{
    PROTOCOLS, RunningBackend, TARGET_PORT, attach_backend, create_service, targets,
};
use crate::steps::{TIMEOUT, create_network, expect_error};

const PORT: u16 = 8080;
const DATA_PORT: u16 = 4789;

/// A client outside and an endpoint on the first node, which both use a backend on the second node.
struct Application {
    external: ExternalNetwork,
    caller: LabEndpoint,
    backend: RunningBackend,
    published: Vec<(Protocol, SocketAddr)>,
}

impl Application {
    fn deploy(lab: &Lab, external: ExternalNetwork, [n1, n2]: [&Node; 2]) -> Result<Self> {
        create_network(n1, "blue", &[], &[n1, n2])?;
        create_service(n1, "web", PORT)?;
        let (caller, backend) =
            (lab.attach(n1, "blue", "caller", &[])?, attach_backend(lab, n2, "web", "a", "1")?);
        let application = Self { external, caller, backend, published: targets(&[n1], PORT) };
        application.converse()?;
        Ok(application)
    }

    fn direct(&self) -> Vec<(Protocol, SocketAddr)> {
        let addresses = [self.backend.endpoint.ip4(), self.backend.endpoint.ip6()];
        PROTOCOLS
            .iter()
            .flat_map(|protocol| addresses.map(|it| (*protocol, SocketAddr::new(it, TARGET_PORT))))
            .collect()
    }

    fn converse(&self) -> Result<()> {
        wire::converse(&self.caller.netns, &self.direct())?;
        self.forget_path_mtus()?;
        wire::converse(self.external.client(), &self.published)
    }

    fn shout(&self) -> Result<()> {
        wire::shout(&self.caller.netns, &self.direct())?;
        self.forget_path_mtus()?;
        wire::shout(self.external.client(), &self.published)
    }

    /// Checks the format of a large stream in the tunnel of the caller's node.
    fn expect_format(&self, node: &Node, format: Format) -> Result<()> {
        let backend = &self.backend.endpoint;
        let transfer = |bytes| tcp_transfer(&self.caller.netns, &backend.netns, backend.ip4(), bytes);
        formats::expect_stream(node, format, transfer)
    }

    /// Makes the client send fragments that do not fit the way between the nodes.
    fn forget_path_mtus(&self) -> Result<()> {
        self.external.client().ip("route flush cache").map(drop)
    }

    /// Runs `change` while TCP connections are open, and fails if one of them breaks.
    fn keeps_connections(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let tcp = |targets: &[(Protocol, SocketAddr)]| {
            targets.iter().copied().filter(|it| it.0 == Protocol::Tcp).collect::<Vec<_>>()
        };
        let inside = LongConversations::start(&self.caller.netns, &tcp(&self.direct()), 1)?;
        let outside = LongConversations::start(self.external.client(), &tcp(&self.published), 1)?;
        change()?;
        for conversations in [inside, outside] {
            conversations.wait_for_answers(10)?;
            let reports = conversations.stop();
            ensure!(reports.iter().all(|report| report.succeeded()), "{reports:#?}");
        }
        Ok(())
    }
}

/// Creates an encrypted cluster of these nodes. The first one is its manager.
pub(crate) fn form_encrypted(nodes: &[&Node]) -> Result<String> {
    let (manager, workers) = nodes.split_first().context("no node")?;
    manager.start()?;
    let token = manager.ctl(&[
        "cluster",
        "init",
        "--encrypt",
        "-q",
        "--advertise-addr",
        &manager.addr().to_string(),
    ])?;
    for worker in workers {
        worker.start()?;
        worker.join_cluster(token.trim(), manager)?;
    }
    wait_for_state(nodes, EncryptionState::On)?;
    Ok(token.trim().to_owned())
}

pub(crate) fn wait_for_state(nodes: &[&Node], state: EncryptionState) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} has the state {state:?}", node.name()), 6 * TIMEOUT, || {
            let status = node.status()?;
            ensure!(
                status.encryption == state && status.ready,
                "{:?}: {:?}",
                status.encryption,
                status.waiting_for
            );
            Ok(())
        })?;
    }
    Ok(())
}

pub(crate) fn turn(nodes: &[&Node], on: bool) -> Result<()> {
    let output =
        nodes[0].ctl_output(&["cluster", "encryption", if on { "on" } else { "off" }, "--detach"])?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && said.contains("--opt encrypted") != on, "{said}");
    wait_for_state(nodes, if on { EncryptionState::On } else { EncryptionState::Off })
}

fn drops(node: &Node, reason: &str) -> Result<u64> {
    Ok(node.status()?.drops.get(reason).map_or(0, |count| count.packets))
}

#[test]
fn a_running_cluster_turns_encryption_on_and_off() {
    Lab::run(Topology::of(2), turn_on_and_off);
}

fn turn_on_and_off(lab: &Lab) -> Result<()> {
    let nodes @ [n1, n2] = lab.nodes();
    let mut tunnels = [Tunnel::configure(n1)?, Tunnel::configure(n2)?];
    tunnels[0].start()?;
    let external = ExternalNetwork::of(lab)?;
    lab.form_cluster()?;
    let application = Application::deploy(lab, external, nodes)?;
    let in_clear = wire::record(lab, || application.converse())?;
    let recorded = in_clear.iter().filter(|it| it.frame.len() < 200 && wire::has_payload(&it.frame));
    let recorded =
        recorded.filter_map(|it| capture::vxlan(&it.frame, DATA_PORT)).find(|it| it.source == n1.addr());
    let recorded = recorded.context("the search does not find the payload in clear")?;

    expect_error(n1, &["network", "create", "red", "--opt", "encrypted"], &["cluster encryption on"])?;
    if !tunnels[1].is_in_kernel() {
        expect_error(n1, &["cluster", "encryption", "on"], &["n2 cannot encrypt", "wireguard-go"])?;
        let status = n1.status()?;
        ensure!(status.encryption == EncryptionState::Off, "{status:?}");
    }
    tunnels[1].start()?;
    application.keeps_connections(|| {
        turn(&nodes, true)?;
        application.expect_format(n1, Format::Translated)
    })?;
    wire::expect_no_payload(lab, || application.converse())?;
    n1.ctl(&["network", "create", "red", "--opt", "encrypted"])?;

    // Somebody on the underlay sends a recorded packet again, in n1's name.
    let before = drops(n2, "in_clear")?;
    let router = application.external.router();
    router.sysctl(&format!("net.ipv{}.ip_nonlocal_bind", if n1.addr().is_ipv4() { 4 } else { 6 }), "1")?;
    router.run(|| {
        let socket = UdpSocket::bind((n1.addr(), 0))?;
        if n1.addr().is_ipv4() {
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpTransparent, &true)?;
        }
        let vxlan = [&[8, 0, 0, 0][..], &(recorded.vni << 8).to_be_bytes(), &recorded.frame].concat();
        Ok(socket.send_to(&vxlan, (n2.addr(), DATA_PORT))?)
    })?;
    eventually("n2 refuses the packet", TIMEOUT, || {
        ensure!(drops(n2, "in_clear")? > before, "it has dropped nothing");
        Ok(())
    })?;

    application.keeps_connections(|| turn(&nodes, false))?;
    let packets = wire::record(lab, || application.shout().and_then(|()| application.converse()))?;
    ensure!(
        packets
            .iter()
            .any(|it| matches!(it.in_vxlan(), Some((IpNumber::TCP, _))) && wire::has_payload(&it.frame)),
        "TCP does not travel in clear VXLAN again"
    );
    let rules = n1.netns().ip("-4 rule")? + &n1.netns().ip("-6 rule")?;
    ensure!(!rules.contains("fwmark"), "{rules}");
    Ok(())
}
