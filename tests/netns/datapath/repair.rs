//! The agent restores devices, pinned maps and links that somebody else removed or changed.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::command::output;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

const VXLAN_DEVICE: &str = "overlay0";

#[test]
fn the_agent_restores_removed_devices_and_pins() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, _] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let expected = Observed::of(n1, &a)?;
        ensure!(expected.interfaces.iter().any(|name| name == VXLAN_DEVICE), "{expected:?}");

        n1.netns().ip(&format!("link delete {VXLAN_DEVICE}"))?;
        wait_until_restored("the VXLAN device", n1, &a, &b, &expected)?;

        let local = a.row.local.as_ref().context("the endpoint is not local")?;
        n1.netns().ip(&format!("link delete {}", local.host_ifname))?;
        wait_until_restored("an endpoint's veth pair", n1, &a, &b, &expected)?;

        n1.netns().ip(&format!("link set {} down", local.host_ifname))?;
        wait_until_restored("the host end of a veth pair that was set down", n1, &a, &b, &expected)?;

        let routes = || {
            Ok::<_, anyhow::Error>([
                a.netns.ip("-4 route show table all")?,
                a.netns.ip("-6 route show default table all")?,
            ])
        };
        let before = routes()?;
        a.netns.ip("link set eth0 down")?;
        a.netns.ip("link set eth0 up")?;
        eventually("the routes of an interface that was down are restored", TIMEOUT, || {
            ensure!(routes()? == before, "before: {before:#?}\nnow: {:#?}", routes()?);
            Ok(())
        })?;
        wait_for_ping(&b, &a)?;

        let [maps, links] = ["map", "link"].map(|kind| pins_of(n1, kind));
        ensure!(
            !maps.is_empty() && !links.is_empty(),
            "pinned are the maps {maps:?} and the links {links:?}"
        );
        // The agent looks at its pins only every five seconds, so most of the maps go together.
        for pins in [&maps[..1], &maps[1..]].into_iter().chain(links.chunks(1)) {
            pins.iter().try_for_each(std::fs::remove_file)?;
            wait_until_restored(&format!("each of the pins {pins:?}"), n1, &a, &b, &expected)?;
        }
        // The restored pins refer to the maps and links in use, so a restarted agent continues with them.
        n1.kill()?;
        wait_for_ping(&a, &b)?;
        n1.start()?;
        n1.wait_ready(READY_TIMEOUT)?;
        wait_until_restored("the agent", n1, &a, &b, &expected)
    });
}

/// The devices and pins of a node, and the devices of one of its endpoints.
#[derive(Debug, PartialEq, Eq)]
struct Observed {
    interfaces: Vec<String>,
    pins: Vec<PathBuf>,
    endpoint_interfaces: Vec<String>,
}

impl Observed {
    fn of(node: &Node, endpoint: &LabEndpoint) -> Result<Self> {
        Ok(Self {
            interfaces: node.netns().interfaces()?,
            pins: node.pins(),
            endpoint_interfaces: endpoint.netns.interfaces()?,
        })
    }
}

/// Waits until the node is restored, and its endpoint and a remote one reach each other.
fn wait_until_restored(
    what: &str,
    node: &Node,
    a: &LabEndpoint,
    b: &LabEndpoint,
    expected: &Observed,
) -> Result<()> {
    eventually(&format!("{what} is restored"), TIMEOUT, || {
        let now = Observed::of(node, a)?;
        ensure!(now == *expected, "before: {expected:#?}\nnow: {now:#?}");
        Ok(())
    })?;
    wait_for_ping(a, b)?;
    wait_for_ping(b, a)
}

/// The pins of this kind of BPF object: `map` or `link`.
fn pins_of(node: &Node, kind: &str) -> Vec<PathBuf> {
    let is_kind =
        |pin: &PathBuf| output(Command::new("bpftool").args([kind, "show", "pinned"]).arg(pin)).is_ok();
    node.pins().into_iter().filter(is_kind).collect()
}
