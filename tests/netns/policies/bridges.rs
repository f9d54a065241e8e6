//! A container's other interfaces.

use anyhow::ensure;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, Topology, World};

use super::{Container, are_closed, are_open, become_open, policy, to, wait_for_connections};
use crate::steps::create_network;

#[test]
fn rules_hold_on_dockers_bridge_and_one_that_comes_while_the_agent_is_away_is_closed() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), World::Docker.prepare(lab)?);
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        let neighbour = overlay_harness::world::add_docker_container(lab, node)?;
        let _servers = [&neighbour, external.client()]
            .into_iter()
            .flat_map(|netns| [90, 91].map(|port| EchoServer::start(netns, "server", port)))
            .collect::<Result<Vec<_>, _>>()?;
        let connect = |container: &Container, number: u8| {
            let (host, netns) = (node.netns(), &container.netns);
            host.ip(&format!(
                "link add veth{number} master docker0 up type veth peer name bridged netns {netns}"
            ))?;
            netns.ip_batch(&format!(
                "address add 172.17.0.{number}/16 dev bridged\naddress add fd17::{number}/64 dev bridged nodad\n\
                 link set bridged up\nroute add 192.0.2.0/24 via 172.17.0.1\n"
            ))
        };
        let servers = ["172.17.0.2".parse()?, "fd17::2".parse()?, external.address(false)];
        let (app, late) =
            (Container::start(lab, node, "app1", &[])?, Container::start(lab, node, "app2", &[])?);
        connect(&app, 3)?;
        let own = ["172.17.0.3".parse()?, "fd17::3".parse()?];
        let allowed =
            [to(&app.netns, servers, 90), to(&neighbour, own, 80), to(node.netns(), own, 80)].concat();
        let forbidden =
            [to(&app.netns, servers, 91), to(&neighbour, own, 81), to(node.netns(), own, 81)].concat();
        become_open(&[&allowed[..], &forbidden].concat())?;

        policy(
            node,
            "create | app | --for | tag.role=app | --in | outside port 80,80/udp | --out | outside port 90,90/udp",
        )?;
        are_open(&allowed)?;
        are_closed(&forbidden)?;
        wait_for_connections(
            node,
            &["tag.role=app 172.17.0.0/16 91 denied", "outside tag.role=app 80 allowed"],
        )?;

        node.kill()?;
        connect(&late, 4)?;
        are_closed(&[to(&late.netns, servers, 91), forbidden].concat())?;
        node.start()?;
        node.wait_ready(READY_TIMEOUT)?;
        become_open(&to(&late.netns, servers, 90))?;
        are_closed(&to(&late.netns, servers, 91))?;

        // No program can guard this kind.
        node.netns().ip(&format!(
            "link add link docker0 name direct netns {} type macvlan mode bridge",
            late.netns
        ))?;
        let findings = node.ctl_output(&["doctor"])?.stdout;
        ensure!(
            String::from_utf8_lossy(&findings).contains("direct"),
            "doctor does not name the closed interface"
        );

        policy(node, "rm | app")?;
        become_open(&[to(&late.netns, servers, 91), to(&app.netns, servers, 91)].concat())
    });
}
