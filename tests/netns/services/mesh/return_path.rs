//! The way of replies to clients outside. Most clouds drop packets whose source address does not belong to the sending
//! machine, so a backend's node cannot reply in the name of the node that the client asked.

use std::net::SocketAddr;
use std::process::Command;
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

/// The nodes' own probes pass the switch, so they show nothing of this.
#[test]
fn replies_return_through_the_ingress_node_where_only_the_router_drops_foreign_addresses() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let (external, [n1, _, n3]) = (cluster_with_client(lab)?, lab.nodes());
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n3, "web", "web1", "1")?;
        let nft = |rules: &str| external.router().output(Command::new("nft").arg(rules));
        let mac =
            n3.netns().ip("-brief link show eth0")?.split_whitespace().nth(2).unwrap_or_default().to_owned();
        let of_n1 = [("ip", false), ("ip6", true)]
            .map(|(family, ipv6)| format!("{family} saddr {}", n1.address(ipv6)));
        let filter = |verdict: &str| {
            let rules = of_n1
                .clone()
                .map(|source| format!("ether saddr {mac} {source} counter name direct {verdict};"))
                .concat();
            nft(&format!(
                "flush ruleset; table inet lan {{ counter direct {{ }}; chain forward {{ type filter hook forward priority 0; {rules} }}; }}"
            ))
        };
        let ask = |protocol, timeout| {
            [false, true].into_iter().try_for_each(|ipv6| {
                let target = SocketAddr::new(n1.address(ipv6), PORT);
                external
                    .client()
                    .run(|| Conversation::open(protocol, target, timeout)?.ask(b"who?").map(drop))
            })
        };
        let goes_directly = |protocol| {
            nft("reset counters")?;
            (0..16).try_for_each(|_| ask(protocol, TIMEOUT))?;
            anyhow::Ok(!nft("list counters")?.contains("packets 0 "))
        };
        filter("drop")?;
        eventually("the nodes take the direct way for open", TIMEOUT, || {
            let status = n1.status()?.data_port;
            ensure!((status.reached, status.not_direct) == (2, 0), "{status:?}");
            ask(Protocol::Udp, TIMEOUT / 10)
        })?;
        ensure!(!goes_directly(Protocol::Udp)?, "UDP takes a way that nothing has proved");
        eventually("TCP tries the direct way", 2 * TIMEOUT, || {
            ask(Protocol::Tcp, CONNECT_TIMEOUT)?;
            ensure!(!nft("list counters")?.contains("packets 0 "));
            Ok(())
        })?;
        ensure!(!goes_directly(Protocol::Tcp)?, "TCP has not learnt");

        filter("accept")?;
        n1.ctl(&["service", "update", "web", "--return", "direct"])?;
        let expect_direct = |what, protocol| {
            eventually(what, TIMEOUT, || {
                ensure!(goes_directly(protocol)?);
                Ok(())
            })
        };
        expect_direct("--return direct is obeyed", Protocol::Tcp)?;
        n1.ctl(&["service", "update", "web", "--return", "auto"])?;
        expect_direct("UDP takes the way that TCP has proved", Protocol::Udp)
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
