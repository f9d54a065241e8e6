//! Floating addresses.

mod bridge;
mod connections;
mod egress;
mod fitness;
mod hook;
mod lan;
#[cfg(feature = "long")]
mod long;
#[cfg(feature = "long")]
mod long_fitness;
#[cfg(feature = "long")]
mod long_flooding;
#[cfg(feature = "long")]
mod long_moves;
#[cfg(feature = "long")]
mod long_witnesses;
mod operator;
mod witnesses;

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, Result, ensure};
use overlay_api::FloatingRow;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, eventually, socket};

use crate::steps::{Running, TIMEOUT, create_network, wait_for_finding};

/// A cluster with the service `web` on the ports 8080 of TCP and UDP. Replies return through the ingress node.
struct Site {
    external: ExternalNetwork,
    /// The listeners are for the port 8082.
    backends: Vec<(LabEndpoint, EchoServer, TcpListener)>,
}

impl Site {
    fn start(lab: &Lab) -> Result<Self> {
        let (external, nodes) = (ExternalNetwork::of(lab)?, Vec::from_iter(lab.all_nodes()));
        lab.stop_flooding()?;
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let ports = ["--publish=8080:80", "--publish=8080:80/udp", "--publish=8082:82"];
        nodes[0].ctl(
            &[&["service", "create", "web", "--network=blue", "--return=ingress"][..], &ports].concat(),
        )?;
        Ok(Self { external, backends: Vec::new() })
    }

    fn add_backend(&mut self, lab: &Lab, node: &Node) -> Result<()> {
        let endpoint = lab.attach(node, "blue", &format!("web-{}", node.name()), &["--service", "web"])?;
        let server = EchoServer::start(&endpoint.netns, node.name(), 80)?;
        let listener = endpoint.netns.run(|| socket::listen((Ipv6Addr::UNSPECIFIED, 82)))?;
        self.backends.push((endpoint, server, listener));
        Ok(())
    }
}

fn targets(ips: &[&str]) -> Vec<(Protocol, SocketAddr)> {
    let sockets = ips.iter().map(|ip| SocketAddr::new(ip.parse::<IpAddr>().unwrap(), 8080));
    sockets.flat_map(|socket| [(Protocol::Tcp, socket), (Protocol::Udp, socket)]).collect()
}

fn wait_until_served(client: &Netns, ips: &[&str]) -> Result<()> {
    targets(ips).into_iter().try_for_each(|(protocol, target)| {
        let what = format!("{client} is served at {target} over {protocol}");
        eventually(&what, 2 * TIMEOUT, || {
            ensure!(!is_closed(client, protocol, target)?);
            Ok(())
        })
    })
}

/// The address `front` as a node sees it.
fn front(at: &Node) -> Result<FloatingRow> {
    at.ctl_json::<Vec<FloatingRow>>(&["address", "ls"])?.pop().context("no address")
}

/// Waits until `at` says that one node announces `front`, which has taken it for this reason and is not `former`.
fn wait_for_holder<'a>(lab: &'a Lab, at: &Node, reason: &str, former: Option<&Node>) -> Result<&'a Node> {
    eventually(&format!("the address has moved as {reason}"), 2 * TIMEOUT, || {
        let row = front(at)?;
        let holder = lab
            .all_nodes()
            .iter()
            .find(|node| row.nodes == [node.name()] && former.is_none_or(|it| it.name() != node.name()));
        holder
            .filter(|_| row.reason.is_some_and(|it| it.as_str() == reason))
            .with_context(|| format!("{row:?}"))
    })
}

/// The nodes but this one.
fn others<'a>(lab: &'a Lab, node: &Node) -> Vec<&'a Node> {
    lab.all_nodes().iter().filter(|it| it.name() != node.name()).collect()
}
