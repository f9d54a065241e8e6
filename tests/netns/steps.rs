//! Steps that several tests share.

use std::fmt;
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{Backup, NodeStatus};
use overlay_core::cluster::intent::State;
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, ProbeMesh, eventually};
use overlayd_cluster::identity::Authority;

/// The time within which every node must learn of a change, repair its data path or withdraw an endpoint.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// The subnets of the networks that [`create_network`] creates.
pub(crate) const SUBNETS: [&str; 2] = ["10.77.0.0/24", "fd77::/64"];

/// Creates a network with an IPv4 and an IPv6 subnet through the agent of one node, and waits until `nodes` know it.
pub(crate) fn create_network(at: &Node, name: &str, flags: &[&str], nodes: &[&Node]) -> Result<()> {
    let subnets = ["--subnet", SUBNETS[0], "--subnet", SUBNETS[1]];
    at.ctl(&[&["network", "create", name][..], &subnets, flags].concat())?;
    for node in nodes {
        eventually(&format!("{} knows the network {name}", node.name()), TIMEOUT, || node.network(name))?;
    }
    Ok(())
}

/// Attaches one endpoint on each of these nodes, named after its node, and waits until all of them reach each other.
pub(crate) fn attach_each<const N: usize>(
    lab: &Lab,
    network: &str,
    nodes: [&Node; N],
) -> Result<[LabEndpoint; N]> {
    let mut attached = Vec::new();
    for node in nodes {
        attached.push(lab.attach(node, network, node.name(), &[])?);
    }
    for (from, to) in pairs(&attached) {
        wait_for_ping(from, to)?;
    }
    attached.try_into().map_err(|_| anyhow::anyhow!("not one endpoint on each node"))
}

/// The MTU of a narrow path to the outside, in bytes.
pub(crate) const NARROW_MTU: u16 = 1300;

/// The bytes of a datagram that fits a container's MTU but not [`NARROW_MTU`], and of one that its sender has to fragment.
pub(crate) const DATAGRAM_SIZES: [usize; 2] = [1300, 5000];

/// Waits until large datagrams and TCP segments pass to an `EchoServer` and back. The first ones may only teach the path's MTU.
pub(crate) fn carries_large_packets(
    client: &Netns,
    target: SocketAddr,
    source: ExpectedSource,
) -> Result<()> {
    let datagrams = DATAGRAM_SIZES.map(|size| (Protocol::Udp, size));
    datagrams.into_iter().chain([(Protocol::Tcp, 50_000)]).try_for_each(|(protocol, size)| {
        eventually(&format!("{size} bytes of {protocol} pass from {client} to {target}"), 3 * TIMEOUT, || {
            let patience = if protocol == Protocol::Udp { TIMEOUT / 10 } else { TIMEOUT / 2 };
            let conversation = client.run(|| Conversation::open(protocol, target, patience))?;
            conversation.expecting(source).ask(&vec![b'x'; size]).map(drop)
        })
    })
}

/// Waits until the node's status says that it waits for this.
pub(crate) fn wait_until_told(node: &Node, text: &str) -> Result<()> {
    eventually(&format!("{} says {text:?}", node.name()), TIMEOUT, || {
        let waiting_for = node.status()?.waiting_for;
        ensure!(waiting_for.iter().any(|what| what.contains(text)), "{waiting_for:?}");
        Ok(())
    })
}

/// Creates a network, attaches two endpoints on the first node and one on each other node, and starts probes between
/// all of them.
pub(crate) fn start_probes(lab: &Lab, nodes: [&Node; 3]) -> Result<ProbeMesh> {
    create_network(nodes[0], "blue", &[], &nodes)?;
    let [a, b, c] = attach_each(lab, "blue", nodes)?;
    let sibling = lab.attach(nodes[0], "blue", "sibling", &[])?;
    [&a, &b, &c].into_iter().try_for_each(|other| wait_for_ping(&sibling, other))?;
    ProbeMesh::start(&[&a, &b, &c, &sibling])
}

/// Waits until one endpoint can ping the other over IPv4 and IPv6.
pub(crate) fn wait_for_ping(from: &LabEndpoint, to: &LabEndpoint) -> Result<()> {
    for address in [to.ip4(), to.ip6()] {
        eventually(&format!("{} reaches {}", name(from), name(to)), TIMEOUT, || {
            Ping::to(address).all_answered(&from.netns)
        })?;
    }
    Ok(())
}

/// Waits until each of these nodes lists exactly these endpoints, given as `NETWORK/NAME`.
pub(crate) fn wait_for_endpoints(nodes: &[&Node], endpoints: &[&str]) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} lists {endpoints:?}", node.name()), TIMEOUT, || {
            let listed = node.endpoints()?;
            ensure!(listed == endpoints, "it lists {listed:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Waits until the node `at` lists `node` with this status.
pub(crate) fn wait_for_node_status(at: &Node, node: &Node, status: NodeStatus) -> Result<()> {
    eventually(&format!("{} shows {} as {status:?}", at.name(), node.name()), TIMEOUT, || {
        let rows = at.node_rows()?;
        let row = rows.iter().find(|row| row.hostname == node.name()).context("it is not listed")?;
        ensure!(row.status == status, "it is {:?}", row.status);
        Ok(())
    })
}

/// All ordered pairs of two different items.
pub(crate) fn pairs<T>(all: &[T]) -> impl Iterator<Item = (&T, &T)> {
    all.iter().enumerate().flat_map(move |(index, first)| {
        all.iter()
            .enumerate()
            .filter(move |(other, _)| *other != index)
            .map(move |(_, second)| (first, second))
    })
}

/// An endpoint's full name, `NETWORK/NAME`.
pub(crate) fn name(endpoint: &LabEndpoint) -> String {
    format!("{}/{}", endpoint.row.network_name, endpoint.row.endpoint.name)
}

/// Runs `overlayctl`, which must fail and print these words and a hint.
pub(crate) fn expect_error(node: &Node, arguments: &[&str], words: &[&str]) -> Result<()> {
    let output = node.ctl_fails(arguments)?;
    for word in [&["hint: "], words].concat() {
        ensure!(
            output.contains(word),
            "overlayctl {} does not print {word:?} but:\n{output}",
            arguments.join(" ")
        );
    }
    Ok(())
}

/// The agent's anonymous memory in kB (`RssAnon` in proc_pid_status(5)). This leaves out BPF arrays that the agent
/// maps: they are kernel memory, and the agent sometimes reads a whole array.
pub(crate) fn memory(node: &Node) -> Result<u64> {
    memory_of_process(node.pid()?)
}

pub(crate) fn memory_of_process(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    line.trim().trim_end_matches(" kB").parse().with_context(|| line.to_owned())
}

/// The cluster's certificate authority with its key, read from a backup.
pub(crate) fn authority(lab: &Lab, manager: &Node) -> Result<Authority> {
    let file = lab.folder().join("backup");
    manager.ctl(&["cluster", "backup", &file.display().to_string()])?;
    let backup: Backup = serde_json::from_slice(&std::fs::read(file)?)?;
    let state: State = serde_json::from_str(&backup.state)?;
    Ok(state.secrets.ca.context("no CA")?.into())
}

/// A `socat` process that has a port open. `Display` prints it as the agent's error messages do.
///
/// The test's own process must not open the port: when another test starts a program, the child has a copy of every
/// open socket until it calls execve(2), and would also be reported.
pub(crate) struct ListeningProcess(Child);

impl ListeningProcess {
    /// Starts `socat` with this socket, given as a socat(1) address, and waits until the port is open.
    pub(crate) fn start(netns: &Netns, socket: &str) -> Result<Self> {
        let process = Self(netns.start(Command::new("socat").args(["-u", socket, "OPEN:/dev/null"]))?);
        let own = format!("pid={},", process.0.id());
        eventually(&format!("socat opens {socket}"), TIMEOUT, || {
            let listening = netns.output(Command::new("ss").arg("-Hltunp"))?;
            ensure!(listening.contains(&own), "{listening}");
            Ok(())
        })?;
        Ok(process)
    }
}

impl fmt::Display for ListeningProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} (socat)", self.0.id())
    }
}

impl Drop for ListeningProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until a node has a finding of this kind, with this text somewhere.
pub(crate) fn wait_for_finding(node: &Node, kind: &str, text: &str) -> Result<()> {
    eventually(&format!("{} finds {kind}", node.name()), 3 * TIMEOUT, || {
        let findings = node.status()?.findings;
        ensure!(
            findings.iter().any(|it| it.kind == kind && format!("{it:?}").contains(text)),
            "{findings:#?}"
        );
        Ok(())
    })
}

/// A program that ends with the test.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Waits until the agent has logged `text` so many times since its first start.
pub(crate) fn wait_for_log(node: &Node, text: &str, times: usize) -> Result<()> {
    eventually(&format!("{} logs {text:?}", node.name()), 6 * TIMEOUT, || {
        ensure!(node.log().matches(text).count() >= times);
        Ok(())
    })
}
