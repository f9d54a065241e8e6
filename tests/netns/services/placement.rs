//! Constraints keep nodes out of networks and services, and a preference keeps clients near.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use overlay_harness::dns::DnsClient;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Node, Topology, eventually};

use crate::containers::catalog::wait_for_names;
use crate::services::mesh::{TARGET_PORT, attach_backend, create_service, targets, wait_for_backends};
use crate::steps::{TIMEOUT, create_network, expect_error, wait_for_ping};

const PORT: u16 = 8080;

/// The agent of a node that loses its label goes on announcing its endpoints and sending their packets, as one that was broken
/// into would. So this shows what the other node does.
#[test]
fn other_nodes_ignore_a_worker_outside_the_constraints() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        let label = |node: &Node, label| n1.ctl(&["node", "update", node.name(), "--label-add", label]);
        create_network(n1, "blue", &["--constraint", "node.labels.zone==a"], &nodes)?;
        let netns = lab.namespace("refused")?;
        let attach = ["endpoint", "attach", "--netns", netns.name(), "--network", "blue", "--name", "x"];
        expect_error(n2, &attach, &["node.labels.zone==a of the network blue", "--label-add zone=a"])?;
        expect_error(n2, &["node", "update", "n2", "--label-add", "zone=a"], &["worker"])?;

        nodes.iter().try_for_each(|node| label(node, "zone=a").map(drop))?;
        create_service(n1, "web", PORT)?;
        let web1 = attach_backend(lab, n1, "web", "web1", "1")?;
        let web2 = attach_backend(lab, n2, "web", "web2", "1")?;
        let (client, outsider) = (&web1.endpoint, &web2.endpoint);
        wait_for_backends(&external, &targets(&[n1], PORT)[..1], &["web1", "web2"])?;
        wait_for_names(n1, &sorted_by_id([client, outsider]).each_ref().map(String::as_str))?;
        let is_shut_out = |of: &str| {
            wait_for_backends(&external, &targets(&nodes, PORT)[..2], &["web1"])?;
            wait_for_addresses(client, "tasks.web", &[client])?;
            wait_for_names(n1, &["/web1"])?;
            for command in [&["status"][..], &["endpoint", "ls"], &["service", "ps", "web"]] {
                let output = String::from_utf8(n1.ctl_output(command)?.stdout)?;
                ensure!(
                    output.contains("n2 does not meet the constraint") && output.contains(of),
                    "{output}"
                );
            }
            Ok(())
        };

        let warns = |command: &[&str], words: &str| {
            let output = n1.ctl_output(command)?;
            let said = String::from_utf8(output.stderr)?;
            ensure!(
                output.status.success() && said.starts_with("warning: ") && said.contains(words),
                "{said}"
            );
            Ok(())
        };

        let constrain = |constraint| ["service", "update", "web", "--constraint-add", constraint];
        warns(&constrain("node.labels.zone==c"), "web has no other backend")?;
        n1.ctl(&["service", "update", "web", "--constraint-rm", "node.labels.zone==c"])?;
        warns(&constrain("node.role==manager"), "ignore web2 there; those containers get no clients")?;
        is_shut_out("of the service web")?;
        wait_for_ping(client, outsider)?;
        expect_error(n2, &["service", "update", "web", "--constraint-rm", "node.role==manager"], &[])?;
        n1.ctl(&["service", "update", "web", "--constraint-rm", "node.role == manager"])?;
        wait_for_addresses(client, "tasks.web", &[client, outsider])?;

        warns(&["node", "update", "n2", "--label-add", "zone=b"], "of the network blue")?;
        is_shut_out("of the network blue")?;
        wait_for_addresses(client, "web2", &[])?;
        let target = SocketAddr::new(client.ip4(), TARGET_PORT);
        eventually("n1 drops the packets of the outsider", TIMEOUT, || {
            outsider.netns.run(|| Ok(std::net::UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", target)?))?;
            let drops = n1.status()?.drops;
            ensure!(drops.contains_key("not_owner"), "{drops:?}");
            Ok(())
        })?;

        label(n2, "zone=a")?;
        wait_for_ping(outsider, client)?;
        n1.ctl(&["service", "update", "web", "--prefer", "local"])?;
        wait_for_backends(&external, &targets(&[n2], PORT)[..1], &["web2"])
    });
}

#[cfg(feature = "long")]
#[test]
fn long_clients_get_the_nearest_healthy_backends_and_keep_their_connections() {
    use overlay_api::model::Protocol;
    use overlay_harness::client::{Conversation, ask_often};

    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, far] = lab.nodes();
        let _cable = overlay_harness::world::lengthen_cable(lab, far)?;
        let external = crate::services::mesh::cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        let far1 = attach_backend(lab, far, "web", "far1", "1")?;
        let vips = &n1.network("blue")?.services[0].vips;
        let vips = vips.iter().map(|vip| SocketAddr::new(*vip, TARGET_PORT));
        let ports =
            targets(&[n1], PORT).into_iter().map(|(protocol, target)| (external.client(), protocol, target));
        let ways: Vec<_> = ports.chain(vips.map(|vip| (&client.netns, Protocol::Tcp, vip))).collect();
        let reaches = |expected: &[&str], conversations| {
            ways.iter().try_for_each(|(from, protocol, target)| {
                eventually(&format!("{protocol} to {target} reaches {expected:?}"), 3 * TIMEOUT, || {
                    let counts = ask_often(from, *protocol, *target, conversations)?;
                    ensure!(counts.keys().eq(expected), "{counts:?}");
                    Ok(())
                })
            })
        };
        reaches(&["far1"], 1)?;
        let mut open = Vec::new();
        for (from, protocol, target) in &ways {
            open.push(from.run(|| Conversation::open(*protocol, *target, TIMEOUT))?);
        }
        let mut go_on = || {
            open.iter_mut().try_for_each(|it| {
                ensure!(it.ask(b"?")? == "far1", "a connection has moved");
                Ok(())
            })
        };
        go_on()?;

        n1.ctl(&["service", "update", "web", "--prefer", "nearest"])?;
        let near2 = attach_backend(lab, n2, "web", "near2", "1")?;
        reaches(&["near2"], 32)?;
        go_on()?;
        let ps = n1.ctl(&["service", "ps", "web"])?;
        ensure!(ps.lines().any(|line| line.contains("far1") && line.contains("Standby")), "{ps}");
        let near1 = attach_backend(lab, n1, "web", "near1", "1")?;
        reaches(&["near1", "near2"], 32)?;
        n1.ctl(&["service", "update", "web", "--prefer", "local"])?;
        reaches(&["near1"], 32)?;
        go_on()?;

        n1.ctl(&["service", "update", "web", "--prefer", "nearest"])?;
        near1.kill()?;
        reaches(&["near2"], 32)?;
        n1.ctl(&[
            "service",
            "create",
            "rr",
            "--network",
            "blue",
            "--endpoint-mode",
            "dnsrr",
            "--prefer",
            "nearest",
        ])?;
        let [rr2, rr3] = [n2, far]
            .map(|node| lab.attach(node, "blue", &format!("rr-{}", node.name()), &["--service", "rr"]));
        let (rr2, rr3) = (rr2?, rr3?);
        wait_for_addresses(&client, "tasks.rr", &[&rr2, &rr3])?;
        wait_for_addresses(&client, "rr", &[&rr2])?;
        near2.kill()?;
        reaches(&["far1"], 1)?;
        go_on()?;
        drop(far1);
        Ok(())
    });
}

#[cfg(feature = "long")]
#[test]
fn long_the_label_of_a_container_on_a_worker_chooses_the_preference() {
    use overlay_api::ServiceRow;

    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        lab.attach(n2, "blue", "web1", &[])?;
        let declare = |prefer: &str, expected: &str| {
            let declaration = serde_json::json!({"service": "web", "networks": ["blue"], "prefer": prefer});
            crate::containers::catalog::set_container_info(
                n2,
                "web1",
                &serde_json::json!({"declaration": declaration}),
            )?;
            eventually(&format!("the service prefers {expected}"), TIMEOUT, || {
                let rows: Vec<ServiceRow> = n1.ctl_json(&["service", "ls"])?;
                ensure!(
                    rows.iter().map(|row| row.service.options.prefer.as_str()).eq([expected]),
                    "{rows:?}"
                );
                Ok(())
            })
        };
        let update = |prefer| {
            n1.ctl(&["service", "update", "web", "--prefer", prefer, "--label-add", "overlay.follows=labels"])
        };
        declare("none", "none")?;
        update("none")?;
        declare("local", "local")?;
        declare("nearest", "nearest")?;
        update("nearest")?;
        declare("local", "nearest")?;

        n1.ctl(&[
            "service",
            "update",
            "web",
            "--constraint-add",
            "node.role==manager",
            "--label-add",
            "overlay.follows=labels",
        ])?;
        let netns = lab.namespace("refused")?;
        let attach = [
            "endpoint",
            "attach",
            "--netns",
            netns.name(),
            "--network",
            "blue",
            "--name",
            "x",
            "--service",
            "web",
        ];
        // A read brings the worker's replica up to date.
        n2.ctl(&["service", "ls"])?;
        expect_error(n2, &attach, &["node.role==manager of the service web"])
    });
}

/// Waits until a name leads to exactly these endpoints.
pub(super) fn wait_for_addresses(from: &LabEndpoint, name: &str, expected: &[&LabEndpoint]) -> Result<()> {
    let dns = DnsClient::new(&from.netns, "10.77.0.1:53".parse()?, TIMEOUT)?;
    eventually(&format!("{name} leads to {} endpoints", expected.len()), TIMEOUT, || {
        let found: Vec<IpAddr> =
            dns.addresses(&format!("{name}.blue.overlay.internal."))?.into_iter().map(IpAddr::V4).collect();
        ensure!(
            found.len() == expected.len() && expected.iter().all(|it| found.contains(&it.ip4())),
            "{found:?}"
        );
        Ok(())
    })
}

/// The names of the endpoints, in the order in which Docker's API lists them.
fn sorted_by_id(mut endpoints: [&LabEndpoint; 2]) -> [String; 2] {
    endpoints.sort_by_key(|it| it.row.endpoint.id);
    endpoints.map(|it| format!("/{}", it.row.endpoint.name))
}
