//! Who may talk to whom.

mod bandwidth;
mod bridges;
mod connections;
#[cfg(feature = "long")]
mod cyclonus;
mod explanations;
mod forgotten;
mod guesses;
mod impact;
mod learning;
#[cfg(feature = "long")]
mod long_manual;
#[cfg(feature = "long")]
mod long_names;
#[cfg(feature = "long")]
mod long_stale;
mod memory;
mod moves;
mod names;
mod passes;
mod paths;
mod projects;
mod slips;
mod stale;

use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;

use anyhow::{Context as _, Result, ensure};
use overlay_api::Connection;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, is_closed};
use overlay_harness::{EchoServer, Lab, LabEndpoint, Netns, Node, eventually};

use crate::steps::TIMEOUT;

/// A container of the network `blue` that answers on the ports 80 and 81.
struct Container {
    endpoint: LabEndpoint,
    _servers: [EchoServer; 2],
}

impl Container {
    /// Its tag `role` is its name without a number at the end.
    fn start(lab: &Lab, node: &Node, name: &str, flags: &[&str]) -> Result<Self> {
        let role = format!("overlay.tag.role={}", name.trim_end_matches(char::is_numeric));
        let endpoint = lab.attach(node, "blue", name, &[&["--label", &role], flags].concat())?;
        let servers =
            [EchoServer::start(&endpoint.netns, name, 80)?, EchoServer::start(&endpoint.netns, name, 81)?];
        Ok(Self { endpoint, _servers: servers })
    }

    fn addresses(&self) -> [IpAddr; 2] {
        [self.ip4(), self.ip6()]
    }
}

impl Deref for Container {
    type Target = LabEndpoint;

    fn deref(&self) -> &LabEndpoint {
        &self.endpoint
    }
}

/// A client, and what it asks over TCP and UDP.
type Path<'a> = (&'a Netns, SocketAddr);

fn to(client: &Netns, addresses: impl IntoIterator<Item = IpAddr>, port: u16) -> Vec<Path<'_>> {
    addresses.into_iter().map(|address| (client, SocketAddr::new(address, port))).collect()
}

/// Each path works at the first attempt, also for a datagram of several fragments.
fn are_open(paths: &[Path<'_>]) -> Result<()> {
    for_each(paths, |client, protocol, server| {
        let mut conversation = client.run(|| Conversation::open(protocol, server, TIMEOUT / 2))?;
        [10, 5000].into_iter().try_for_each(|size| conversation.exchange(&vec![b'x'; size]).map(drop))
    })
}

/// The same, once the nodes have heard of the containers.
fn become_open(paths: &[Path<'_>]) -> Result<()> {
    eventually("the paths are open", 2 * TIMEOUT, || {
        for_each(paths, |client, protocol, server| {
            ensure!(!is_closed(client, protocol, server)?, "closed");
            Ok(())
        })
    })?;
    // A first large datagram may only teach the path's MTU.
    eventually("large datagrams pass", 2 * TIMEOUT, || are_open(paths))
}

fn are_closed(paths: &[Path<'_>]) -> Result<()> {
    for_each(paths, |client, protocol, server| {
        ensure!(is_closed(client, protocol, server)?, "open");
        Ok(())
    })
}

/// Tries all paths at once, because silence takes time.
fn for_each(
    paths: &[Path<'_>],
    attempt: impl Fn(&Netns, Protocol, SocketAddr) -> Result<()> + Sync,
) -> Result<()> {
    std::thread::scope(|scope| {
        let all =
            paths.iter().flat_map(|path| [Protocol::Tcp, Protocol::Udp].map(|protocol| (*path, protocol)));
        let attempt = &attempt;
        let running = Vec::from_iter(all.map(|((client, server), protocol)| {
            scope.spawn(move || {
                attempt(client, protocol, server)
                    .with_context(|| format!("{protocol} from {client} to {server}"))
            })
        }));
        let failures = running.into_iter().filter_map(|thread| thread.join().unwrap().err());
        let failures = Vec::from_iter(failures.map(|error| format!("{error:#}")));
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    })
}

/// Runs `overlayctl policy` with these arguments, which `|` separates, and waits for all nodes.
fn policy(node: &Node, arguments: &str) -> Result<String> {
    node.ctl(&Vec::from_iter(["policy"].into_iter().chain(arguments.split(" | ")).chain(["--wait"])))
}

/// The virtual addresses of a new service of the network `blue`.
fn create_service(node: &Node, name: &str, flags: &[&str]) -> Result<Vec<IpAddr>> {
    let service: serde_json::Value =
        node.ctl_json(&[&["service", "create", name, "--network", "blue"], flags].concat())?;
    let vips = service["vips"].as_array().context("no virtual addresses")?;
    vips.iter().map(|vip| Ok(serde_json::from_value(vip["address"].clone())?)).collect()
}

/// Waits until `overlayctl connections` has these lines of client, server, port and verdict. Returns all that it has.
fn wait_for_connections(node: &Node, expected: &[&str]) -> Result<Vec<String>> {
    let line = |Connection { from, to, port, verdict, .. }: &Connection| {
        format!("{from} {to} {} {verdict}", port.map_or_else(|| "lookup".to_owned(), |port| port.to_string()))
    };
    eventually("the connections are recorded", TIMEOUT, || {
        let found = Vec::from_iter(node.ctl_json::<Vec<Connection>>(&["connections"])?.iter().map(line));
        ensure!(expected.iter().all(|line| found.iter().any(|it| it == line)), "{found:#?}");
        Ok(found)
    })
}
