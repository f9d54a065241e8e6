//! The way of replies to clients outside. Most clouds drop packets whose source address does not belong to the sending
//! machine, so a backend's node cannot reply in the name of the node that the client asked.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource, ask_often_expecting};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::world::{add_second_card, drop_foreign_sources};
use overlay_harness::{Lab, Node, eventually};

use super::{
    CONVERSATIONS, Hook, PROTOCOLS, TARGET_PORT, attach_backend, cluster_with_client, create_service, targets,
};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;
/// Bytes to transfer: more than several GSO packets hold, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 3_000_017;
/// A client repeats its SYN after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn backends_see_clients_where_the_underlay_drops_foreign_addresses_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), see_clients);
}

#[test]
fn backends_see_clients_where_the_underlay_drops_foreign_addresses_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), see_clients);
}

fn see_clients(lab: &Lab) -> Result<()> {
    let nodes: [&Node; 3] = lab.nodes();
    nodes.iter().try_for_each(|node| drop_foreign_sources(lab, node))?;
    let external = cluster_with_client(lab)?;
    create_service(nodes[0], "web", PORT)?;
    let backend = attach_backend(lab, nodes[2], "web", "web1", "1")?;
    for (protocol, target) in targets(&nodes, PORT) {
        eventually(&format!("{protocol} to {target}"), TIMEOUT, || {
            ask_often_expecting(external.client(), ExpectedSource::Client, protocol, target, 8).map(drop)
        })?;
    }
    let netns = backend.endpoint.netns.clone();
    nodes[0].ctl(&["service", "update", "web", "--health", "none"])?;
    drop(backend);
    for (_, target) in targets(&nodes, PORT).into_iter().filter(|(protocol, _)| *protocol == Protocol::Tcp) {
        tcp_transfer_via(external.client(), target, (&netns, TARGET_PORT), TRANSFER)?;
    }
    Ok(())
}

/// The nodes don't know yet that the direct way is closed. It may also be open between them, but not to a client.
#[test]
fn a_connection_whose_first_reply_is_lost_returns_through_the_ingress_node() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(nodes[0], "web", PORT)?;
        nodes[0].ctl(&["service", "update", "web", "--return", "direct"])?;
        let _backend = attach_backend(lab, nodes[2], "web", "web1", "1")?;
        let target = SocketAddr::new(nodes[0].address(false), PORT);
        let ask = || -> Result<Vec<u8>> {
            let mut conversation = Conversation::open(Protocol::Tcp, target, CONNECT_TIMEOUT)?;
            conversation.ask(b"who?").map(String::into_bytes)
        };
        eventually("the service answers", TIMEOUT, || external.client().run(ask).map(drop))?;
        drop_foreign_sources(lab, nodes[2])?;
        ensure!(external.client().run(ask)? == b"web1");
        Ok(())
    });
}

/// Only one node has a route to the clients: they are behind its second network card, like a second office network, or the
/// containers of a bridge.
#[test]
fn a_client_behind_another_device_reaches_backends_on_every_node() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, _] = nodes;
        let _external = cluster_with_client(lab)?;
        let office = add_second_card(lab, n1)?;
        for router in ["203.0.113.1", "2001:db8:2::1"] {
            office.ip(&format!("route add default via {router}"))?;
        }
        create_service(n1, "web", PORT)?;
        let _backends =
            [attach_backend(lab, n1, "web", "a", "1")?, attach_backend(lab, n2, "web", "b", "1")?];
        let on_card =
            ["203.0.113.1", "2001:db8:2::1"].map(|address| SocketAddr::new(address.parse().unwrap(), PORT));
        let on_card = on_card.into_iter().flat_map(|target| PROTOCOLS.map(|protocol| (protocol, target)));
        for (protocol, target) in on_card.chain(targets(&[n1], PORT)) {
            eventually(&format!("{protocol} to {target}"), TIMEOUT, || {
                let counts =
                    ask_often_expecting(&office, ExpectedSource::Client, protocol, target, CONVERSATIONS)?;
                ensure!(counts.keys().eq(["a", "b"]), "conversations per backend: {counts:?}");
                Ok(())
            })?;
        }
        Ok(())
    });
}
