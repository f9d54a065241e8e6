//! The underlay device of a node that serves clients is deleted and created again under the same name while the agent
//! runs.

use std::process::Command;

use anyhow::Result;
use overlay_harness::{Lab, Node, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

#[test]
fn xdp_serves_on_a_recreated_underlay_device() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let [n1, _, n3]: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n1, "web", "a", "1")?;
        let targets = targets(&[n3], PORT);
        wait_for_backends(&external, &targets, &["a"])?;
        recreate_device(lab, n3)?;
        // The new device's counters start at zero, so they count only what XDP redirects now.
        eventually("XDP redirects packets on the new device", TIMEOUT, || {
            wait_for_backends(&external, &targets, &["a"])?;
            Hook::Xdp.verify_on(n3)
        })
    });
}

/// Deletes the node's underlay device and creates it again with the same addresses, routes and port at the switch.
fn recreate_device(lab: &Lab, node: &Node) -> Result<()> {
    let (switch, port) = (lab.switch()?, node.name());
    switch.ip(&format!("link delete {port}"))?;
    switch.ip(&format!("link add {port} type veth peer name eth0 netns {}", node.netns()))?;
    // XDP needs packets with complete checksums, as a physical link delivers them. With GRO on, the veth device accepts
    // packets that XDP redirects to it.
    switch.output(Command::new("ethtool").args(["-K", port, "tx", "off", "gro", "on"]))?;
    switch.ip(&format!("link set {port} master br0 up"))?;
    node.netns().ip(&format!("address add {}/24 dev eth0", node.address(false)))?;
    node.netns().ip(&format!("address add {}/64 dev eth0 nodad", node.address(true)))?;
    node.netns().ip("link set eth0 up")?;
    node.netns().ip("route add default via 198.51.100.254")?;
    node.netns().ip("route add default via 2001:db8::fe").map(drop)
}
