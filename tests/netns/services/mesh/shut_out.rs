//! Settings that keep all clients from a service. `doctor` names the setting, and not the container.

use std::net::SocketAddr;

use anyhow::ensure;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{EchoServer, Lab, Topology, eventually};

use super::{TARGET_PORT, attach_backend, cluster_with_client, create_service};
use crate::diagnosis::doctor::{expect_finding, expect_quiet};
use crate::steps::TIMEOUT;

#[test]
fn a_rule_that_keeps_all_clients_out_is_a_warning_and_a_scanner_beside_clients_is_none() {
    Lab::run(Topology::of(2), |lab| {
        let (external, [n1, n2]) = (cluster_with_client(lab)?, lab.nodes());
        create_service(n1, "web", 8080)?;
        let _backend = attach_backend(lab, n2, "web", "web1", "1")?;
        let is_shut_out = |node: &overlay_harness::Node, ipv6| {
            is_closed(external.client(), Protocol::Tcp, SocketAddr::new(node.address(ipv6), 8080))
        };
        let is_found = |text: &str| {
            let report = String::from_utf8(n2.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
            anyhow::Ok(report.contains(&format!("{text} keeps all clients from the published ports of web")))
        };
        let (v4, typo) = (external.address(false).to_string(), "192.0.20.2");
        for (command, cause) in [
            (&["service", "update", "web", "--allow-from"][..], "--allow-from"),
            (&["policy", "create", "web", "--for=service=web", "--wait", "--in"], "a policy"),
        ] {
            n1.ctl(&[command, &[typo]].concat())?;
            eventually("doctor names the rule", 3 * TIMEOUT, || {
                ensure!(is_shut_out(n1, false)? && is_shut_out(n1, true)? && is_found(cause)?);
                Ok(())
            })?;
            // The other family is the scanner now, at another node than the client.
            match cause {
                "a policy" => {
                    n1.ctl(&["policy", "create", "client", "--for=service=web", "--wait", "--in", &v4])
                }
                _ => n1.ctl(&[command, &[&v4]].concat()),
            }?;
            (0..3).try_for_each(|_| is_shut_out(n1, true).map(drop))?;
            eventually("doctor is quiet", 3 * TIMEOUT, || {
                ensure!(!is_shut_out(n2, false)? && is_shut_out(n1, true)? && !is_found(cause)?);
                Ok(())
            })?;
            n1.ctl(&["service", "update", "web", "--allow-from", "any"])?;
        }
        Ok(())
    });
}

#[test]
fn a_port_in_an_internal_network_and_a_containers_own_route_and_mtu_are_named() {
    Lab::run(Topology::of(1), |lab| {
        let (_external, nodes @ [n1]) = (cluster_with_client(lab)?, lab.nodes());
        let app = lab.attach(n1, "blue", "app", &[])?;
        let peer = lab.attach(n1, "blue", "peer", &[])?.ip4();
        app.netns.ip(&format!("route add blackhole {peer}"))?;
        expect_finding(n1, "container_route", &nodes, &["app has a route of its own", &peer.to_string()])?;
        app.netns.ip_batch(&format!("route del blackhole {peer}\nlink set eth0 mtu 9000\n"))?;
        expect_finding(n1, "container_mtu", &nodes, &["app has the MTU 9000"])?;
        app.netns.ip("link set eth0 mtu 1400")?;
        expect_quiet(n1)?;

        n1.ctl(&["network", "create", "back", "--internal"])?;
        let warning = n1.ctl_stderr(&["service", "create", "db", "--network=back", "--publish=5432:80"])?;
        ensure!(warning.contains("db publishes ports in an internal network"), "{warning}");
        let db = lab.attach(n1, "back", "db1", &["--service=db"])?;
        let _server = EchoServer::start(&db.netns, "db1", TARGET_PORT)?;
        expect_finding(n1, "published_internally", &nodes, &["no route to answer"]).map(drop)
    });
}

#[test]
fn traces_do_not_count_as_clients_that_find_no_backend() {
    Lab::run(Topology::of(1), |lab| {
        let (external, [n1]) = (cluster_with_client(lab)?, lab.nodes());
        create_service(n1, "web", 8080)?;
        let port = SocketAddr::new(n1.addr(), 8080);
        let mut clients = 0;
        let counted = eventually("doctor finds the port", 6 * TIMEOUT, || {
            n1.ctl_output(&["trace", n1.name(), &port.to_string()])?;
            is_closed(external.client(), Protocol::Tcp, port)?;
            clients += 1;
            let report = String::from_utf8(n1.ctl_output(&["doctor"])?.stdout)?;
            let count =
                report.split_once(" connections in ").and_then(|(before, _)| before.rsplit(' ').next());
            let count = count.and_then(|count| count.parse::<u32>().ok());
            count.ok_or_else(|| anyhow::anyhow!("{report}"))
        })?;
        ensure!(counted <= clients, "{counted} connections of {clients} clients");
        Ok(())
    });
}
