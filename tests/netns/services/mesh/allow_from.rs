//! A service can be open to some clients only. The nodes' firewalls do not see packets for published ports, so the service
//! has a list of its own.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting, is_closed};
use overlay_harness::{Lab, Netns, Node, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

#[test]
fn only_the_clients_in_the_list_of_a_service_reach_it_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), only_listed_clients);
}

#[test]
fn only_the_clients_in_the_list_of_a_service_reach_it_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), only_listed_clients);
}

fn only_listed_clients(lab: &Lab) -> Result<()> {
    let nodes: [&Node; 3] = lab.nodes();
    let [n1, n2, n3] = nodes;
    let external = cluster_with_client(lab)?;
    create_service(n1, "web", PORT)?;
    let _backend = attach_backend(lab, n3, "web", "web1", "1")?;
    let allow = |subnets: &str| n1.ctl(&["service", "update", "web", "--allow-from", subnets]);
    let reaches = |client: &Netns, expected_source| {
        for (protocol, target) in targets(&[n2], PORT) {
            eventually(&format!("{client} reaches {target} over {protocol}"), TIMEOUT, || {
                ask_often_expecting(client, expected_source, protocol, target, 4).map(drop)
            })?;
        }
        anyhow::Ok(())
    };
    let is_refused = |client: &Netns| {
        for (protocol, target) in targets(&[n2], PORT) {
            eventually(&format!("{client} does not reach {target} over {protocol}"), TIMEOUT, || {
                ensure!(is_closed(client, protocol, target)?, "it does");
                Ok(())
            })?;
        }
        anyhow::Ok(())
    };
    reaches(external.client(), ExpectedSource::Client)?;
    reaches(n2.netns(), ExpectedSource::Target)?;

    // Only the nodes.
    allow("198.51.100.0/24,2001:db8::/64")?;
    is_refused(external.client())?;
    reaches(n1.netns(), ExpectedSource::Client)?;
    reaches(n2.netns(), ExpectedSource::Target)?;
    let status = n2.status()?;
    ensure!(status.drops.contains_key("not_allowed"), "{:?}", status.drops);

    // Only the client.
    allow("192.0.2.2,2001:db8:1::2")?;
    reaches(external.client(), ExpectedSource::Client)?;
    is_refused(n1.netns())?;
    is_refused(n2.netns())?;

    allow("any")?;
    reaches(n2.netns(), ExpectedSource::Target)
}

/// A service without a client in the list has no port that is open to all.
#[test]
fn a_list_is_part_of_the_service_from_the_start() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        let flags = ["--network", "blue", "--publish", "8080:80", "--allow-from", "10.0.0.0/8"];
        nodes[0].ctl(&[&["service", "create", "web"][..], &flags].concat())?;
        let _backend = attach_backend(lab, nodes[0], "web", "web1", "1")?;
        let target = SocketAddr::new(nodes[0].address(false), PORT);
        eventually("the node drops the client's packets", TIMEOUT, || {
            ensure!(is_closed(external.client(), Protocol::Tcp, target)?, "it is open");
            ensure!(nodes[0].status()?.drops.contains_key("not_allowed"), "no drops");
            Ok(())
        })
    });
}
