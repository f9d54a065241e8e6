//! Processes in the nodes' own network namespaces are clients of published ports, too.

use std::collections::BTreeMap;

use anyhow::ensure;
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::{Lab, Node, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// The number of conversations with one target. With so many, both backends get at least one.
const CONVERSATIONS: usize = 24;

/// Two of the nodes have a backend, the third has none. Each node connects to itself and to both others.
#[test]
fn host_processes_reach_published_ports_on_every_node() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let _external = cluster_with_client(lab)?;
        create_service(nodes[0], "web", PORT)?;
        let _backends = [
            attach_backend(lab, nodes[0], "web", "a", "1")?,
            attach_backend(lab, nodes[1], "web", "b", "1")?,
        ];
        for client in nodes {
            for (protocol, target) in targets(&nodes, PORT) {
                let expected_source = if target.ip() == client.address(target.is_ipv6()) {
                    ExpectedSource::Target
                } else {
                    ExpectedSource::Client
                };
                eventually(&format!("{protocol} from {} to {target}", client.name()), TIMEOUT, || {
                    let counts: BTreeMap<_, _> = ask_often_expecting(
                        client.netns(),
                        expected_source,
                        protocol,
                        target,
                        CONVERSATIONS,
                    )?;
                    ensure!(counts.keys().eq(["a", "b"]), "conversations per backend: {counts:?}");
                    Ok(())
                })?;
            }
        }
        Ok(())
    });
}
