//! Connections to the outside: those of an endpoint beside those of a container on a local bridge, as Docker has them, and those
//! of the host itself. The server is behind a router.

use anyhow::Result;
use overlay_harness::{ExternalNetwork, Lab, Netns, Topology};

use crate::Effort;
use crate::compare::{self, CONNECTIONS, ROUND_TRIP, STREAM};
use crate::paths::{NetworkPath, OVERLAY};
use crate::report::progress;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the lab");
    let lab = Lab::new(Topology::of(1).default_flow_table().without_capture())?;
    let external = ExternalNetwork::of(&lab)?;
    let [node] = lab.nodes();
    lab.form_cluster()?;
    node.ctl(&["network", "create", "bench"])?;
    let endpoint = lab.attach(node, "bench", "client", &[])?.netns;
    let container = lab.namespace("container")?;
    connect_by_bridge(node.netns(), &container)?;
    let clients = [("a bridge", container), ("the host", node.netns().clone()), (OVERLAY, endpoint)];
    let paths = clients.map(|(name, client)| {
        let machines = [node.netns().clone(), external.router().clone()];
        NetworkPath::new(name, machines, [client, external.client().clone()], external.address(false))
    });
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;
    compare::heading("to the outside");
    compare::measure_all(&[CONNECTIONS, ROUND_TRIP, STREAM], "", &paths, effort)
}

/// Connects a container as Docker's default network does.
fn connect_by_bridge(node: &Netns, container: &Netns) -> Result<()> {
    node.ip("link add docker0 type bridge")?;
    node.ip("address add 172.17.0.1/16 dev docker0")?;
    node.ip("link set docker0 up")?;
    node.ip(&format!("link add port type veth peer name eth0 netns {container}"))?;
    node.ip("link set port master docker0 up")?;
    container.ip("address add 172.17.0.2/16 dev eth0")?;
    container.ip("link set eth0 up")?;
    container.ip("route add default via 172.17.0.1")?;
    let rules = "table ip docker {
        chain nat {
            type nat hook postrouting priority srcnat
            ip saddr 172.17.0.0/16 oifname != \"docker0\" masquerade
        }
    }";
    node.output(std::process::Command::new("nft").arg(rules)).map(drop)
}
