//! The router sends a client's packets to another node in the middle of a connection, as anycast routing may.

use std::net::{IpAddr, SocketAddr};

use anyhow::ensure;
use overlay_harness::conversations::LongConversations;
use overlay_harness::{Lab, Node};

use super::{Hook, PROTOCOLS, attach_backend, cluster_with_client, create_service, wait_for_backends};

const PORT: u16 = 8080;

/// How often the route changes.
const ROUTE_CHANGES: usize = 6;

/// How many answers each conversation must get between two route changes.
const ANSWERS: u64 = 15;

#[cfg(feature = "long")]
#[test]
fn no_packet_is_lost_when_a_client_is_rerouted_to_another_node_in_tc() {
    no_packet_is_lost_when_a_client_is_rerouted_to_another_node(Hook::Tc);
}

#[test]
fn no_packet_is_lost_when_a_client_is_rerouted_to_another_node_in_xdp() {
    no_packet_is_lost_when_a_client_is_rerouted_to_another_node(Hook::Xdp);
}

/// Two nodes have the same anycast addresses; one of the two has no backend. The route at the router selects the node
/// that gets the client's packets.
fn no_packet_is_lost_when_a_client_is_rerouted_to_another_node(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        let anycast: [IpAddr; 2] = ["203.0.113.53".parse()?, "2001:db8:2::53".parse()?];
        for address in anycast {
            for node in [n1, n3] {
                node.netns().ip(&format!("address add {address} dev lo"))?;
            }
            external.route_via(address, n1)?;
        }
        create_service(n1, "web", PORT)?;
        let _backends =
            [attach_backend(lab, n1, "web", "a", "1")?, attach_backend(lab, n2, "web", "b", "1")?];
        let targets: Vec<_> = PROTOCOLS
            .into_iter()
            .flat_map(|protocol| anycast.map(|address| (protocol, SocketAddr::new(address, PORT))))
            .collect();
        for node in [n3, n1] {
            anycast.into_iter().try_for_each(|address| external.route_via(address, node))?;
            wait_for_backends(&external, &targets, &["a", "b"])?;
        }
        let conversations = LongConversations::start(external.client(), &targets, 8)?;
        for node in [n3, n1].into_iter().cycle().take(ROUTE_CHANGES) {
            anycast.into_iter().try_for_each(|address| external.route_via(address, node))?;
            conversations.wait_for_answers(ANSWERS)?;
        }
        let reports = conversations.stop();
        for server in ["a", "b"] {
            ensure!(reports.iter().any(|report| report.used(server)), "no conversation reached {server}");
        }
        let broken: Vec<_> = reports.iter().filter(|report| !report.succeeded()).collect();
        ensure!(broken.is_empty(), "{broken:#?}");
        hook.verify_on(n3)
    });
}
