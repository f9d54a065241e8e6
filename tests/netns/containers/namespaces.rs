//! An endpoint follows its container's network namespace: it is withdrawn when the namespace is deleted, and attached
//! again when a namespace of the same name appears.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use overlay_api::{BackendRow, EndpointRow};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_endpoints, wait_for_ping};

/// While a TCP connection has unsent data, the kernel keeps its network namespace for minutes after the container is
/// gone.
#[test]
fn an_endpoint_is_withdrawn_although_a_connection_keeps_its_namespace_alive() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        let [first_peer, second_peer] = ["one", "two"].map(|name| lab.attach(n1, "blue", name, &[]));
        let (first_peer, second_peer) = (first_peer?, second_peer?);
        let interfaces = n2.netns().interfaces()?;

        let named = lab.attach(n2, "blue", "named", &["--service", "web"])?;
        wait_for_listed_backends(&nodes, &["named"])?;
        leave_unsent_data(&named, &first_peer)?;
        named.netns.delete()?;
        wait_for_listed_backends(&nodes, &[])?;
        wait_for_endpoints(&nodes, &["blue/one", "blue/two"])?;
        ensure!(n2.netns().interfaces()? == interfaces, "{:?}", n2.netns().interfaces()?);

        let netns = lab.namespace("container")?;
        let (mut first, mut second) = (Process::start(&netns)?, Process::start(&netns)?);
        let row = attach_process(n2, &first, "named")?;
        let container = LabEndpoint { netns, row };
        wait_for_listed_backends(&nodes, &["named"])?;
        leave_unsent_data(&container, &second_peer)?;
        // The namespace exists as long as any of its processes runs.
        first.end()?;
        eventually("the agent finds the namespace through the other process", TIMEOUT, || {
            let local = inspect(n2, "named")?.local.context("the endpoint is not local")?;
            ensure!(local.netns == second.netns(), "{local:?}");
            Ok(())
        })?;
        wait_for_listed_backends(&nodes, &["named"])?;
        second.end()?;
        wait_for_listed_backends(&nodes, &[])?;
        expect_error(n2, &["endpoint", "inspect", "named"], &["no endpoint"])?;
        ensure!(n2.netns().interfaces()? == interfaces, "{:?}", n2.netns().interfaces()?);
        n2.wait_ready(TIMEOUT)
    });
}

#[test]
fn an_endpoint_is_attached_again_when_its_namespace_reappears() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        let [a, _] = attach_each(lab, "blue", nodes)?;
        let flags = ["--ip", "10.77.0.50", "--alias", "www", "--label", "tier=front", "--service", "web"];
        let web = lab.attach(n2, "blue", "web", &flags)?;
        wait_for_ping(&a, &web)?;

        web.netns.delete()?;
        wait_until_missing(n2, &web)?;
        wait_for_endpoints(&[n1], &["blue/n1", "blue/n2"])?;
        wait_for_listed_backends(&nodes, &[])?;
        lab.namespace("blue-web")?;
        wait_until_restored(&nodes, &a, &web)?;

        // A reboot removes the kernel's state, and the agent starts before the containers.
        n2.stop()?;
        web.netns.delete()?;
        simulate_reboot(n2)?;
        n2.start()?;
        wait_until_missing(n2, &web)?;
        lab.namespace("blue-web")?;
        wait_until_restored(&nodes, &a, &web)?;
        // A script may attach the same endpoint again at each boot.
        ensure!(n2.attach(&web.netns, "blue", "web", &flags)?.endpoint == web.row.endpoint);

        web.netns.delete()?;
        wait_until_missing(n2, &web)?;
        n2.ctl(&["endpoint", "detach", "web"])?;
        wait_until_none_is_missing(n2)?;
        lab.namespace("blue-web")?;
        let again = lab.attach(n2, "blue", "other", &[])?;
        wait_for_ping(&a, &again)?;
        ensure!(
            web.netns.interfaces()? == ["lo"],
            "a detached endpoint was attached again: {:?}",
            web.netns.interfaces()?
        );
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2", "blue/other"])
    });
}

#[test]
fn a_new_endpoint_replaces_a_missing_one_of_the_same_name() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, _] = attach_each(lab, "blue", nodes)?;
        for (number, node) in [n2, n1].into_iter().enumerate() {
            let web = lab.attach(n2, "blue", "web", &["--ip", "10.77.0.50"])?;
            web.netns.delete()?;
            wait_until_missing(n2, &web)?;
            let netns = lab.namespace(&format!("container{number}"))?;
            let moved = LabEndpoint { row: node.attach(&netns, "blue", "web", &[])?, netns };
            wait_for_ping(&a, &moved)?;
            wait_until_none_is_missing(n2)?;
            node.ctl(&["endpoint", "detach", "web"])?;
            wait_for_endpoints(&nodes, &["blue/n1", "blue/n2"])?;
        }
        Ok(())
    });
}

/// Waits until the endpoint's node lists the endpoint as missing, and has a finding about it.
fn wait_until_missing(node: &Node, endpoint: &LabEndpoint) -> Result<()> {
    let (name, netns) = (&endpoint.row.endpoint.name, endpoint.netns.name());
    let reason = format!("network namespace {netns} does not exist");
    eventually(&format!("{name} is missing"), TIMEOUT * 3, || {
        let status = node.status()?;
        ensure!(status.ready, "{:?}", status.waiting_for);
        ensure!(
            status.findings.iter().any(|finding| finding.evidence.contains(&reason)),
            "{:?}",
            status.findings
        );
        ensure!(inspect(node, name.as_str())?.is_missing());
        Ok(())
    })
}

fn wait_until_none_is_missing(node: &Node) -> Result<()> {
    eventually("no endpoint is missing", TIMEOUT, || {
        let rows: Vec<EndpointRow> = node.ctl_json(&["endpoint", "ls"])?;
        ensure!(!rows.iter().any(EndpointRow::is_missing), "{rows:?}");
        Ok(())
    })
}

/// Waits until the endpoint is reachable again, and checks that it has not changed.
fn wait_until_restored(nodes: &[&Node; 2], from: &LabEndpoint, endpoint: &LabEndpoint) -> Result<()> {
    wait_for_ping(from, endpoint)?;
    let [_, holder] = nodes;
    let mut now = inspect(holder, endpoint.row.endpoint.name.as_str())?;
    // The host sees each new interface under another address.
    if let (Some(now), Some(before)) = (&mut now.local, &endpoint.row.local) {
        now.host_addresses.clone_from(&before.host_addresses);
    }
    ensure!(now == endpoint.row, "before: {:#?}\nnow: {now:#?}", endpoint.row);
    wait_for_listed_backends(nodes, &["web"])?;
    holder.wait_ready(READY_TIMEOUT)
}

fn inspect(node: &Node, endpoint: &str) -> Result<EndpointRow> {
    let text = node.ctl(&["endpoint", "inspect", endpoint])?;
    let [row] = serde_json::from_str::<[EndpointRow; 1]>(&text).with_context(|| text.clone())?;
    Ok(row)
}

/// Waits until each node lists exactly these backends of the service `web`.
fn wait_for_listed_backends(nodes: &[&Node], wanted: &[&str]) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} lists the backends {wanted:?}", node.name()), TIMEOUT, || {
            let rows: Vec<BackendRow> = node.ctl_json(&["service", "ps", "web"])?;
            let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
            ensure!(names == wanted, "it lists {names:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Closes a TCP connection whose last data cannot be delivered, because the peer's link is down.
fn leave_unsent_data(from: &LabEndpoint, to: &LabEndpoint) -> Result<()> {
    let listener = to.netns.run(|| Ok(TcpListener::bind((to.ip4(), 0))?))?;
    let target = listener.local_addr()?;
    let mut stream = from.netns.run(|| Ok(TcpStream::connect(target)?))?;
    listener.accept()?;
    to.netns.ip("link set eth0 down")?;
    stream.write_all(b"never acknowledged")?;
    Ok(())
}

/// Removes the pins and devices of a node whose agent is stopped, as a reboot does. The agent's state files stay.
fn simulate_reboot(node: &Node) -> Result<()> {
    // Files directly in the bpffs are the kernel's own. The agent pins only in subdirectories.
    for pin in node.pins().iter().filter(|pin| pin.parent() != Some(&node.bpf_dir())) {
        std::fs::remove_file(pin)?;
    }
    // The kernel removes the devices of a deleted namespace itself, a moment later.
    eventually("the agent's devices are removed", TIMEOUT, || {
        let interfaces = node.netns().interfaces()?;
        let left: Vec<_> = interfaces.iter().filter(|name| name.starts_with("ov")).collect();
        left.iter().for_each(|device| drop(node.netns().ip(&format!("link delete {device}"))));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}

/// A process of a container.
struct Process(Child);

impl Process {
    fn start(netns: &Netns) -> Result<Self> {
        Ok(Self(netns.start(Command::new("sleep").arg("infinity"))?))
    }

    fn netns(&self) -> String {
        format!("/proc/{}/ns/net", self.0.id())
    }

    fn end(&mut self) -> Result<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.end();
    }
}

fn attach_process(node: &Node, process: &Process, name: &str) -> Result<EndpointRow> {
    let id = process.0.id().to_string();
    let base = ["endpoint", "attach", "--netns", &id, "--network", "blue", "--name", name];
    node.ctl_json(&[&base[..], &["--service", "web"]].concat())
}
