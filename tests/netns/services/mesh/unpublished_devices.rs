//! A node does not serve published ports to clients behind the devices that its setting `unpublished_devices` names.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting, is_closed};
use overlay_harness::world::add_second_card;
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use super::{attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

#[test]
fn a_second_card_can_be_closed() {
    Lab::run(Topology::of(2).config("unpublished_devices = [\"eth1\"]\n"), |lab| {
        let [external, office] = clients(lab)?;
        check(lab, &external, &office)
    });
}

#[test]
fn the_underlay_can_be_closed() {
    Lab::run(Topology::of(2).config("unpublished_devices = [\"eth0*\"]\n"), |lab| {
        let [external, office] = clients(lab)?;
        check(lab, &office, &external)
    });
}

/// A client behind the underlay and one behind the second card of the first node.
fn clients(lab: &Lab) -> Result<[Netns; 2]> {
    let external = cluster_with_client(lab)?;
    let nodes: [&Node; 2] = lab.nodes();
    let office = add_second_card(lab, nodes[0])?;
    office.ip("route add default via 203.0.113.1")?;
    create_service(nodes[0], "web", PORT)?;
    Ok([external.client().clone(), office])
}

/// Both ask the same address.
fn check(lab: &Lab, open: &Netns, closed: &Netns) -> Result<()> {
    let nodes: [&Node; 2] = lab.nodes();
    // The replies of the second node come through the underlay, which must not be closed for them.
    let _backend = attach_backend(lab, nodes[1], "web", "web1", "1")?;
    let target = SocketAddr::new(nodes[0].address(false), PORT);
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        eventually(&format!("{open} reaches {target} over {protocol}"), TIMEOUT, || {
            ask_often_expecting(open, ExpectedSource::Client, protocol, target, 4).map(drop)
        })?;
        ensure!(is_closed(closed, protocol, target)?, "{closed} reaches {target}");
    }
    Ok(())
}
