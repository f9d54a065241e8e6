//! Services in `overlayctl`: every node shows the same services and backends, invalid services are refused, and a drain
//! is confirmed by every node.

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Availability;
use overlay_api::{BackendRow, BackendState, NodeRow, ServiceDetail, ServiceRow};
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{ListeningProcess, TIMEOUT, create_network, expect_error};

#[test]
fn every_node_shows_the_same_service() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_network(n1, "green", &["--allow-overlap"], &nodes)?;
        let publish = ["-p", "8080:80", "-p", "53:5353/udp", "--health", "none"];
        n1.ctl(&[&["service", "create", "web", "--network", "blue"], &publish[..]].concat())?;
        let created = inspect_service(n1, "web")?.service;
        ensure!(created.vips.len() == 2, "not one virtual address of each family: {:?}", created.vips);
        for node in nodes {
            eventually(&format!("{} knows the service", node.name()), TIMEOUT, || {
                ensure!(
                    inspect_service(node, "web")?.service == created,
                    "{:?}",
                    inspect_service(node, "web")?
                );
                Ok(())
            })?;
        }
        ensure!(n3.network("blue")?.services[0].vips.len() == 2, "{:?}", n3.network("blue")?.services);

        let attach = |node: &Node, network, name, flags: &[&str]| {
            lab.attach(node, network, name, &[&["--service", "web"], flags].concat())
        };
        attach(n1, "blue", "web1", &[])?;
        attach(n3, "blue", "web3", &["--weight", "7"])?;
        lab.attach(n2, "blue", "other", &[])?;
        wait_for_listed_backends(&nodes, &[("web1", "n1", 1), ("web3", "n3", 7)])?;
        let [row] = n2.ctl_json::<[ServiceRow; 1]>(&["service", "ls"])?;
        ensure!((row.backends, row.backends_active) == (2, 2), "{row:?}");

        n1.ctl(&["service", "update", "web", "--publish-rm", "8080", "--source-ip", "snat"])?;
        let updated = inspect_service(n1, "web")?.service;
        ensure!(
            (updated.id, &updated.vips, updated.publish.len()) == (created.id, &created.vips, 1),
            "{updated:?}"
        );
        n1.ctl(&["service", "rm", "web"])?;
        eventually("the service is removed on all nodes", TIMEOUT, || {
            nodes.iter().try_for_each(|node| node.ctl_fails(&["service", "ps", "web"]).map(drop))
        })?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        wait_for_listed_backends(&nodes, &[("web1", "n1", 1), ("web3", "n3", 7)])
    });
}

#[test]
fn invalid_services_and_backends_are_refused() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_network(n1, "green", &["--allow-overlap"], &nodes)?;
        let create = |node: &Node, name: &str, ports: &str, words: &[&str]| {
            expect_error(node, &["service", "create", name, "--network", "blue", "--publish", ports], words)
        };
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8000-8010:80-90"])?;
        for name in ["", "we b", "we/b", "wéb", "web;rm -rf", "$(web)", "-web", ".", &"w".repeat(64)] {
            let stderr = n1.ctl_fails(&["service", "create", "--network", "blue", "--", name])?;
            ensure!(stderr.contains("is not a valid name"), "{name:?}: {stderr}");
        }
        create(n1, "web", "9000:80", &["web", "exists"])?;
        create(n1, "api", "8005-8020:80", &["TCP port 8005", "web"])?;
        create(n1, "api", "2377:80", &["TCP port 2377", "manager API"])?;
        create(n1, "api", "4789:80/udp", &["UDP port 4789", "data port"])?;
        expect_error(n1, &["service", "create", "api", "--network", "gren"], &["gren"])?;

        let listener = ListeningProcess::start(n2.netns(), "TCP4-LISTEN:9000")?;
        let holder = listener.to_string();
        for node in nodes {
            create(node, "api", "8999-9001:80", &["TCP port 9000", &holder, "node n2"])?;
        }
        n1.ctl(&[
            "service",
            "create",
            "host",
            "--network",
            "blue",
            "-p",
            "published=9000,target=80,mode=host",
        ])?;
        let on_host = |netns: &str| {
            let arguments =
                ["endpoint", "attach", "--network", "blue", "--service", "host", "--netns", netns];
            [&arguments[..], &["--name", "h"]]
                .concat()
                .iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>()
        };
        let container = lab.namespace("container")?;
        let words = on_host(container.name());
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        expect_error(n2, &words, &["TCP port 9000", &holder])?;
        n1.ctl(&["service", "rm", "host"])?;
        drop(listener);
        let loopback = ListeningProcess::start(n2.netns(), "TCP4-LISTEN:9000,bind=127.0.0.1")?;
        n1.ctl(&["service", "create", "api", "--network", "blue", "--publish", "9000:80"])?;
        drop(loopback);

        let attach = |network: &str, service: &str, words: &[&str]| {
            let base = ["endpoint", "attach", "--netns", container.name(), "--name", "b"];
            expect_error(n2, &[&base[..], &["--network", network, "--service", service]].concat(), words)
        };
        attach("blue", "wib", &["wib", "service ls"])?;
        attach("green", "web", &["green", "blue", "--network-add"])?;
        ensure!(
            container.interfaces()? == ["lo"],
            "the namespace still has interfaces of a refused attach: {:?}",
            container.interfaces()?
        );
        expect_error(n1, &["network", "rm", "blue"], &["blue", "service"])?;
        let vip = inspect_service(n1, "web")?.service.vips[0].address.to_string();
        let at_vip = ["endpoint", "attach", "--netns", container.name(), "--network", "blue", "--name", "b"];
        expect_error(n2, &[&at_vip[..], &["--ip", &vip]].concat(), &[&vip, "web"])
    });
}

#[test]
fn a_drain_waits_for_all_nodes_and_names_a_node_that_does_not_confirm() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        for (node, name) in [(n1, "web1"), (n2, "web2")] {
            lab.attach(node, "blue", name, &["--service", "web"])?;
        }
        wait_for_listed_backends(&nodes, &[("web1", "n1", 1), ("web2", "n2", 1)])?;

        n1.ctl(&["service", "drain", "web.web1", "--wait"])?;
        for node in nodes {
            // Every node has confirmed the drain, so it shows the new state at once.
            ensure!(backend_state(node, "web1")? == BackendState::Draining, "on {}", node.name());
            ensure!(backend_state(node, "web2")? == BackendState::Active, "on {}", node.name());
        }
        expect_error(n1, &["service", "drain", "web.web9"], &["web.web9", "service ps"])?;

        n3.freeze(true)?;
        let stderr = n1.ctl_fails(&["service", "drain", "web.web2", "--wait", "--timeout", "2"])?;
        ensure!(
            stderr.contains("n3") && stderr.contains("hint: "),
            "the error does not name n3 or has no hint:\n{stderr}"
        );
        ensure!(!stderr.contains("n2"), "the error names n2, which confirmed:\n{stderr}");
        let stderr = n1.ctl_stderr(&["service", "create", "api", "--network", "blue", "-p", "80:80"])?;
        ensure!(stderr.contains("warning: ") && stderr.contains("n3"), "{stderr}");
        n3.freeze(false)?;
        n1.ctl(&["service", "drain", "web.web2", "--undo", "--wait"])?;

        n1.ctl(&["node", "update", "n2", "--availability", "drain", "--wait"])?;
        for node in nodes {
            ensure!(backend_state(node, "web2")? == BackendState::NodeDraining, "on {}", node.name());
        }
        let rows: Vec<NodeRow> = n3.ctl_json(&["node", "ls"])?;
        let row = rows.iter().find(|row| row.hostname == "n2").context("n2 is not listed")?;
        ensure!(row.availability == Availability::Drain, "{row:?}");
        let container = lab.namespace("container")?;
        let attach = ["endpoint", "attach", "--netns", container.name(), "--network", "blue", "--name", "b"];
        expect_error(n2, &attach, &["n2", "drain", "--availability active"])?;
        n1.ctl(&["node", "update", "n2", "--availability", "active", "--wait"])?;
        n2.ctl(&attach)?;
        ensure!(backend_state(n1, "web2")? == BackendState::Active);
        Ok(())
    });
}

pub(crate) fn inspect_service(node: &Node, service: &str) -> Result<ServiceDetail> {
    let text = node.ctl(&["service", "inspect", service])?;
    let [detail] = serde_json::from_str::<[ServiceDetail; 1]>(&text).with_context(|| text.clone())?;
    Ok(detail)
}

/// The state of a backend of the service `web`.
pub(crate) fn backend_state(node: &Node, backend: &str) -> Result<BackendState> {
    let backends = inspect_service(node, "web")?.backends;
    let row =
        backends.iter().find(|row| row.name.as_str() == backend).context("the backend is not listed")?;
    Ok(row.state)
}

/// Waits until each node lists exactly these backends of the service `web`: name, node and weight.
fn wait_for_listed_backends(nodes: &[&Node], wanted: &[(&str, &str, u16)]) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} lists the backends {wanted:?}", node.name()), TIMEOUT, || {
            let rows: Vec<BackendRow> = node.ctl_json(&["service", "ps", "web"])?;
            let listed: Vec<_> =
                rows.iter().map(|row| (row.name.as_str(), row.hostname.as_str(), row.weight)).collect();
            ensure!(listed == wanted, "it lists {listed:?}");
            Ok(())
        })?;
    }
    Ok(())
}
