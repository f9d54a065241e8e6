//! Flows follow the containers' sockets, and not what packets claim.

#[cfg(feature = "long")]
mod long;

use std::io::{ErrorKind, Read as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use etherparse::TcpHeader;
use nix::sys::socket::{setsockopt, sockopt};
use overlay_api::{FlowRow, FlowScope, FlowState};
use overlay_core::datapath::flows::sweep;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, eventually};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::commands::inspect_service;
use super::full_table::{Pair, connect, hearing, listen};
use super::mesh::cluster_with_client;
use crate::steps::TIMEOUT;

/// Closes a socket without a packet.
fn vanish(stream: TcpStream) -> Result<()> {
    setsockopt(&stream, sockopt::TcpRepair, &1)?;
    drop(stream);
    Ok(())
}

/// A service with its backend on the second node, and a container on the first one.
struct Service {
    external: ExternalNetwork,
    backend: LabEndpoint,
    listener: TcpListener,
    caller: LabEndpoint,
    vip: SocketAddr,
}

impl Service {
    fn create(lab: &Lab) -> Result<Self> {
        let [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8081:81"])?;
        let backend = lab.attach(n2, "blue", "web1", &["--service", "web"])?;
        let (listener, caller) = (listen(&backend.netns, 81)?, lab.attach(n1, "blue", "caller", &[])?);
        let vips = inspect_service(n1, "web")?.service.vips;
        let vip = vips
            .iter()
            .map(|it| SocketAddr::new(it.address, 81))
            .find(SocketAddr::is_ipv4)
            .context("no IPv4")?;
        Ok(Self { external, backend, listener, caller, vip })
    }

    /// Opens a connection on each way through the node `ingress`. That node's own process gets SNAT.
    fn connect<'a>(&'a self, ingress: &'a Node) -> Result<Vec<(&'a Netns, Pair)>> {
        let published = SocketAddr::new(ingress.address(false), 8081);
        let ways = [
            (&self.caller.netns, self.vip),
            (self.external.client(), published),
            (ingress.netns(), published),
        ];
        ways.into_iter().map(|(from, to)| Ok((from, open(from, to, &self.listener)?))).collect()
    }
}

fn open(from: &Netns, to: SocketAddr, at: &TcpListener) -> Result<Pair> {
    eventually(&format!("{to} answers"), 2 * TIMEOUT, || Ok(connect(from, to, at, 1)?.remove(0)))
}

/// Waits until no node lists a flow of these clients, apart from those that may stay.
fn wait_until_forgotten(
    lab: &Lab,
    mut clients: Vec<SocketAddr>,
    living: &[Pair],
    timeout: Duration,
    may_stay: fn(&FlowRow) -> bool,
) -> Result<()> {
    // A client may have used one port for two destinations.
    clients.retain(|client| living.iter().all(|it| it.client.local_addr().ok() != Some(*client)));
    eventually("the flows are gone", timeout, || {
        lab.all_nodes().iter().try_for_each(|node| {
            let mut flows: Vec<FlowRow> = node.ctl_json(&["flow", "ls"])?;
            flows.retain(|flow| clients.contains(&flow.from) || clients.contains(&flow.to));
            ensure!(flows.iter().all(may_stay), "{}: {flows:?}", node.name());
            Ok(())
        })
    })
}

/// Sends a reset in the name of a socket. Its sequence number is a blind guess.
fn forge_reset(netns: &Netns, of: &TcpStream) -> Result<()> {
    let ends =
        [of.local_addr()?, of.peer_addr()?].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    let [SocketAddr::V4(from), SocketAddr::V4(to)] = ends else { bail!("{ends:?} are not IPv4") };
    let mut reset = TcpHeader::new(from.port(), to.port(), 12_345, 0);
    reset.rst = true;
    reset.checksum = reset.calc_checksum_ipv4_raw(from.ip().octets(), to.ip().octets(), &[])?;
    let socket = netns.run(|| Ok(Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP))?))?;
    socket.send_to(&reset.to_bytes(), &SocketAddr::from((*to.ip(), 0)).into())?;
    Ok(())
}

/// The connections that their clients reset afterwards are the control, and show that the time for it has passed.
#[test]
fn a_reset_outside_of_the_window_ends_no_connection() {
    Lab::run(Topology::of(2).config("[idle]\ntcp_rst = 1\n"), |lab| {
        let service = Service::create(lab)?;
        let (mut living, mut reset) = (Vec::new(), Vec::new());
        for node in lab.all_nodes() {
            for (from, pair) in service.connect(node)? {
                forge_reset(from, &pair.client)?;
                living.push(pair);
            }
            for (_, pair) in service.connect(node)? {
                forge_reset(&service.backend.netns, &pair.server)?;
                living.push(pair);
            }
            for (_, pair) in service.connect(node)? {
                SockRef::from(&pair.client).set_linger(Some(Duration::ZERO))?;
                reset.push(pair.client.local_addr()?);
            }
        }
        wait_until_forgotten(lab, reset, &living, TIMEOUT, |flow| {
            (flow.scope, flow.state) == (FlowScope::Ingress, FlowState::Rst)
        })?;
        ensure!(hearing(&living)? == living.len(), "a server's message is lost");
        Ok(())
    });
}

/// Attaches a backend that passes its clients on to a container inside of it, as Docker in Docker does.
fn nested_server(lab: &Lab, node: &Node) -> Result<TcpListener> {
    node.ctl(&["service", "create", "nested", "--network", "blue", "--publish", "8082:82"])?;
    let (outer, inner) =
        (lab.attach(node, "blue", "outer", &["--service", "nested"])?.netns, lab.namespace("inner")?);
    outer.ip_batch(&format!(
        "link add down0 up type veth peer name up0 netns {}\naddress add 172.31.0.1/24 dev down0",
        inner.name()
    ))?;
    inner.ip_batch("link set up0 up\naddress add 172.31.0.2/24 dev up0\nroute add default via 172.31.0.1")?;
    outer.sysctl("net/ipv4/ip_forward", "1")?;
    let rules = "table ip nested { chain in { type nat hook prerouting priority 0; tcp dport 82 dnat to 172.31.0.2; }; }";
    outer.output(Command::new("nft").arg(rules))?;
    listen(&inner, 82)
}

/// Connects to a backend whose stateless rules lead the clients to another port.
fn with_rewritten_port(lab: &Lab, node: &Node, from: &Netns) -> Result<Pair> {
    node.ctl(&["service", "create", "moved", "--network", "blue", "--publish", "8083:83"])?;
    let netns = lab.attach(node, "blue", "moved1", &["--service", "moved"])?.netns;
    let rules = "table ip moved {
        chain in { type filter hook prerouting priority raw; tcp dport 83 tcp dport set 84; }
        chain out { type filter hook output priority raw; tcp sport 84 tcp sport set 83; }
    }";
    netns.output(Command::new("nft").arg(rules))?;
    open(from, SocketAddr::new(node.address(false), 8083), &listen(&netns, 84)?)
}

#[test]
fn flows_go_with_their_sockets_and_stay_where_these_are_unknown() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let service = Service::create(lab)?;
        let mut living = Vec::from_iter(service.connect(n2)?.into_iter().map(|it| it.1));
        let nested = nested_server(lab, n2)?;
        living.push(open(n1.netns(), (Ipv4Addr::LOCALHOST, 8082).into(), &nested)?);
        living.push(with_rewritten_port(lab, n2, service.external.client())?);
        let mut dead = Vec::new();
        for (_, Pair { client, server }) in service.connect(n2)? {
            dead.push(client.local_addr()?);
            vanish(client)?;
            vanish(server)?;
        }
        // An agent sweeps soon after its start.
        [n1, n2].iter().try_for_each(|node| node.stop().and_then(|()| node.start()))?;
        wait_until_forgotten(lab, dead, &living, sweep::INTERVAL + 2 * TIMEOUT, |flow| {
            flow.state == FlowState::Rst
        })?;
        ensure!(hearing(&living)? == living.len(), "a server's message is lost");
        Ok(())
    });
}

#[test]
fn a_container_that_only_listens_is_reset_when_its_backend_is_removed() {
    Lab::run(Topology::of(2), |lab| {
        let [_, n2] = lab.nodes();
        let service = Service::create(lab)?;
        let neighbour = lab.attach(n2, "blue", "neighbour", &[])?;
        let mut subscribers = Vec::new();
        for vip in inspect_service(n2, "web")?.service.vips {
            for from in [&service.caller, &neighbour] {
                subscribers.push(open(&from.netns, (vip.address, 81).into(), &service.listener)?);
            }
        }
        let bystander =
            open(&service.caller.netns, (neighbour.ip4(), 81).into(), &listen(&neighbour.netns, 81)?)?;
        n2.ctl(&["endpoint", "detach", "web1"])?;
        for Pair { client, .. } in &mut subscribers {
            client.set_read_timeout(Some(TIMEOUT))?;
            let read = client.read_exact(&mut [0]).map_err(|error| error.kind());
            ensure!(read == Err(ErrorKind::ConnectionReset), "{client:?}: {read:?}");
        }
        ensure!(hearing(&[bystander])? == 1, "another connection has ended, too");
        Ok(())
    });
}
