//! A service can be open to some clients only. The nodes' firewalls do not see packets for published ports, so the service
//! has a list of its own.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource, ask_often_expecting, is_closed};
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends};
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

#[test]
fn the_backends_node_drops_the_clients_that_a_node_without_its_agent_admits() {
    Lab::run(Topology::of(2), |lab| {
        let (external, [n1, n2]) = (cluster_with_client(lab)?, lab.nodes());
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n1, "web", "web1", "1")?;
        let targets = targets(&[n2], PORT);
        wait_for_backends(&external, &targets, &["web1"])?;
        let mut open = external.client().run(|| Conversation::open(Protocol::Tcp, targets[0].1, TIMEOUT))?;
        (0..20).try_for_each(|_| open.ask(b"enough for the cache").map(drop))?;
        n2.kill()?;
        let expect_drops = |client: &Netns, reason: &str| {
            let drops = || anyhow::Ok(n1.status()?.drops.get(reason).map(|it| it.packets));
            targets.iter().try_for_each(|(protocol, target)| {
                eventually(&format!("{protocol} from {client} to {target} is dropped"), TIMEOUT, || {
                    let before = drops()?;
                    ensure!(is_closed(client, *protocol, *target)? && drops()? > before);
                    Ok(())
                })
            })
        };

        n1.ctl(&["service", "update", "web", "--allow-from=203.0.113.0/24"])?;
        expect_drops(external.client(), "not_allowed")?;
        expect_drops(n2.netns(), "not_allowed")?;
        ensure!(open.waiting(TIMEOUT / 10)?.ask(b"still there?").is_err(), "an open connection goes on");

        n1.ctl(&["service", "update", "web", "--allow-from=any"])?;
        wait_for_backends(&external, &targets, &["web1"])?;
        let [ip4, ip6] = [false, true].map(|ipv6| external.address(ipv6).to_string());
        n1.ctl(&["ban", "add", &ip4, &ip6])?;
        expect_drops(external.client(), "banned")
    });
}
