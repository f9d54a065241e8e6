//! What the labels of a container have shut stays shut. `runtimes` has the real Docker and `compose`.

use anyhow::{Result, ensure};
use overlay_harness::client::is_closed;
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};
use serde_json::json;

use super::mesh::{TARGET_PORT, cluster_with_client, targets, wait_for_backends};
use crate::containers::catalog::set_container_info;
use crate::steps::{TIMEOUT, wait_for_endpoints};

#[test]
fn neither_a_second_container_nor_an_update_opens_what_labels_have_shut() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        let start = |node: &Node, name: &str, port: u16, flags: &[&str]| -> Result<_> {
            let container = lab.attach(node, "blue", name, flags)?;
            let server = EchoServer::start(&container.netns, name, TARGET_PORT)?;
            let publish = ["tcp", "udp"]
                .map(|it| json!({"published": port.to_string(), "target": TARGET_PORT, "protocol": it}));
            set_container_info(
                node,
                name,
                &json!({"declaration": {"service": "web", "networks": ["blue"], "publish": publish}}),
            )?;
            eventually("it gets clients", TIMEOUT, || {
                let backends = n1.ctl(&["service", "ps", "web"])?;
                ensure!(backends.lines().any(|it| it.contains(name) && it.contains("Active")), "{backends}");
                Ok(())
            })?;
            Ok((container, server))
        };
        let is_shut = |port| {
            let (protocol, target) = targets(&[n2], port)[0];
            ensure!(is_closed(external.client(), protocol, target)?, "{target} is open");
            Ok(())
        };
        let _first = start(n1, "web1", 8080, &["--label", "overlay.allow-from=203.0.113.77/32"])?;
        let _second = start(n2, "web2", 8080, &[])?;
        is_shut(8080)?;
        n1.ctl(&["endpoint", "detach", "web1"])?;
        wait_for_endpoints(&nodes, &["blue/web2"])?;
        is_shut(8080)?;
        let _third = start(n1, "web3", 8081, &[])?;
        wait_for_backends(&external, &targets(&nodes, 8080), &["web2"])?;

        n1.ctl(&["service", "update", "web", "--prefer", "nearest"])?;
        n2.ctl(&["endpoint", "detach", "web2"])?;
        eventually("the port closes", TIMEOUT, || is_shut(8080))?;
        wait_for_backends(&external, &targets(&nodes, 8081), &["web3"])
    });
}
