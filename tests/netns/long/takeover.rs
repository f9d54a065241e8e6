//! The only manager is lost, there is no backup, and a worker takes over. No running container notices.

use anyhow::{Context as _, Result, ensure};
use overlay_api::NodeStatus;
use overlay_api::model::{NodeId, Protocol};
use overlay_harness::conversations::{ConversationReport, LongConversations};
use overlay_harness::dns::DnsClient;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, LabEndpoint, Node, ProbeMesh, Topology, Tunnel, eventually};

use crate::cluster::long_fake_clock::FakeClock;
use crate::datapath::encryption::form_encrypted;
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{
    TIMEOUT, attach_each, create_network, expect_error, wait_for_finding, wait_for_node_status, wait_for_ping,
};

const RECOVER: [&str; 3] = ["cluster", "recover", "--no-ssh"];

#[test]
fn a_worker_takes_over_and_the_others_follow_only_when_they_are_told() {
    Lab::run(Topology::of(4), |lab| {
        let nodes @ [lost, heir, n3, n4] = lab.nodes();
        lab.form_cluster()?;
        create_network(lost, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", [heir, n3, n4])?;
        let list = lab.folder().join("list");
        std::fs::write(&list, "198.51.100.0/24\n")?;
        lost.ctl(&["ban", "import", "spam", &list.display().to_string()])?;
        lost.ctl(&["ban", "add", "203.0.113.6"])?;
        lost.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8080:80"])?;
        lost.ctl(&["node", "update", "n3", "--label-add", "zone=a"])?;
        let footprint = r#"overlay.compose.shop={"services":["db"],"data":{"db":["shop_data"]}}"#;
        for node in ["n1", "n3"] {
            lost.ctl(&["node", "update", node, "--label-add", footprint])?;
        }
        wait_for_same_version(&nodes)?;
        let (before, probes) = (configuration(lost)?, ProbeMesh::start(&endpoints.each_ref())?);
        expect_error(heir, &RECOVER, &["the managers answer"])?;

        lost.kill()?;
        std::fs::remove_dir_all(lost.state_dir())?;
        lab.disconnect(lost)?;
        wait_for_finding(heir, "node_down", "`overlayctl cluster recover`")?;
        let advice = String::from_utf8(heir.ctl_output(&["doctor"])?.stdout)?;
        ensure!(advice.contains("cluster recover") && !advice.contains("on a manager"), "{advice}");
        let output = recover(heir)?;
        ensure!(output.contains("project shop had on the former node n1"), "{output}");
        ensure!(!output.contains("ban list") && configuration(heir)? == before, "{output}");

        // The new manager has no power over the others yet, but their facts still travel.
        heir.ctl(&["network", "create", "after"])?;
        let fresh = lab.attach(heir, "blue", "fresh", &[])?;
        wait_for_name(&fresh, "n4", &endpoints[2])?;
        wait_for_finding(heir, "not_recovered", "overlayctl cluster trust --ca")?;
        expect_error(n3, &RECOVER, &["n2 has a certificate from a newer CA"])?;
        let (other_ca, manager) = ("0".repeat(64), format!("{}:2377", heir.addr()));
        expect_error(n3, &["cluster", "trust", "--ca", &other_ca, &manager], &["cannot follow"])?;
        expect_error(n3, &["cluster", "trust", "--ca", "0", &manager], &["64 hexadecimal digits"])?;
        ensure!(n3.network("after").is_err() && managers(n3)? == ["n1"]);

        // The former certificate outlasts a restart, and the command may be repeated.
        trust(n3, &output)?;
        n3.network("after")?;
        n3.stop()?;
        n3.start()?;
        trust(n3, &output)?;
        wait_for_name(&lab.attach(n3, "blue", "later", &[])?, "n4", &endpoints[2])?;
        trust(n4, &recover(heir)?)?;

        expect_error(heir, &["node", "rm", "n3"], &["shop/db"])?;
        heir.ctl(&["node", "rm", "--force", "n1"])?;
        expect_end_of_recovery(heir, &[heir, n3, n4])?;
        wait_for_ping(&fresh, &endpoints[2])?;
        lab.reconnect(lost)?;
        lost.start()?;
        lost.join_cluster(heir.ctl(&["cluster", "join-token", "-q", "manager"])?.trim(), heir)?;
        lost.wait_ready(READY_TIMEOUT)?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn a_worker_that_was_down_and_the_former_manager_return_to_an_encrypted_cluster_over_ipv6() {
    Lab::run(Topology::of(4).over_ipv6(), |lab| {
        let nodes @ [former, heir, n3, away] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&nodes)?;
        create_network(former, "blue", &[], &nodes)?;
        former.ctl(&["service", "create", "web", "--network", "blue"])?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        wait_for_same_version(&nodes)?;
        let backend = lab.attach(away, "blue", "backend", &["--service", "web"])?;
        wait_for_same_version(&nodes)?;
        let ids = ids(former)?;
        // Streams at full speed would overload wireguard-go. Each endpoint talks to the next one, and to the service.
        let _server = EchoServer::start(&backend.netns, "backend", 80)?;
        let _servers = endpoints
            .iter()
            .map(|it| EchoServer::start(&it.netns, "peer", 80))
            .collect::<Result<Vec<_>>>()?;
        let mut conversations = Vec::new();
        for (client, next) in endpoints.iter().zip(endpoints.iter().cycle().skip(1)) {
            let resolver = DnsClient::new(&client.netns, "10.77.0.1:53".parse()?, TIMEOUT)?;
            let vip = eventually("web has an address", TIMEOUT, || {
                resolver.addresses("web")?.pop().context("none")
            })?;
            let targets = [next.ip6(), vip.into()].map(|address| (Protocol::Tcp, (address, 80).into()));
            conversations.push(eventually("all servers answer", TIMEOUT, || {
                LongConversations::start(&client.netns, &targets, 1)
            })?);
        }
        let wait_for_traffic = || conversations.iter().try_for_each(|it| it.wait_for_answers(20));

        away.stop()?;
        former.kill()?;
        let output = recover(heir)?;
        trust(n3, &output)?;
        create_network(heir, "after", &["--allow-overlap"], &[heir, n3])?;
        heir.ctl(&["cluster", "key", "rotate"])?;

        // The two go on as the former cluster, and disturb nobody.
        former.start()?;
        away.start()?;
        eventually("the former manager takes a change", TIMEOUT, || {
            former.ctl(&["network", "create", "stray"])
        })?;
        eventually("the worker follows it", TIMEOUT, || away.network("stray"))?;
        wait_for_traffic()?;
        ensure!(n3.network("stray").is_err() && managers(n3)? == ["n2"]);

        for node in [away, former] {
            trust(node, &output)?;
            node.network("after")?;
        }
        expect_end_of_recovery(heir, &nodes)?;
        eventually("the former manager deletes the former CA's key", TIMEOUT, || {
            ensure!(!former.state_dir().join("raft.redb").exists());
            Ok(())
        })?;
        ensure!(self::ids(heir)? == ids && managers(former)? == ["n2"]);
        wait_for_traffic()?;
        let reports: Vec<_> = conversations.into_iter().flat_map(LongConversations::stop).collect();
        ensure!(reports.iter().all(ConversationReport::succeeded), "{reports:#?}");
        Ok(())
    });
}

#[test]
fn a_worker_that_lags_or_is_only_cut_off_does_not_take_over() {
    Lab::run(Topology::of(3), |lab| {
        let [manager, lagging, n3] = lab.nodes();
        lab.form_cluster()?;
        manager.netns().ip(&format!("route add blackhole {}", lagging.addr()))?;
        expect_error(lagging, &RECOVER, &["n3 still reaches the managers"])?;
        lagging.stop()?;
        create_network(manager, "blue", &[], &[n3])?;
        manager.kill()?;
        manager.netns().ip(&format!("route del blackhole {}", lagging.addr()))?;
        lagging.start()?;
        expect_error(lagging, &RECOVER, &["n3 has changes that this node lacks"])?;

        // The manager has lost only its log, and stays a member.
        std::fs::remove_file(manager.state_dir().join("raft.redb"))?;
        manager.start()?;
        wait_for_finding(manager, "manager_stopped", "raft.redb is missing")?;
        expect_error(n3, &RECOVER, &["a manager is left", "stop its agent"])?;
        manager.stop()?;
        let output = recover(n3)?;
        manager.start()?;
        for node in [lagging, manager] {
            trust(node, &output)?;
            node.network("blue")?;
        }
        expect_end_of_recovery(n3, &[manager, lagging, n3])
    });
}

#[test]
fn a_worker_takes_over_after_all_certificates_have_expired() {
    Lab::run(Topology::of(3), |lab| {
        let [lost, heir, n3] = lab.nodes();
        let clock = FakeClock::install(lab, &[heir, n3])?;
        lab.form_cluster()?;
        wait_for_same_version(&[lost, heir, n3])?;
        lost.kill()?;
        [heir, n3].iter().try_for_each(|node| node.stop())?;
        clock.set(100 * 24 * 60 * 60)?;
        [heir, n3].iter().try_for_each(|node| node.start())?;
        trust(n3, &recover(heir)?)?;
        heir.ctl(&["node", "rm", "--force", "n1"])?;
        create_network(heir, "blue", &[], &[heir, n3])?;
        attach_each(lab, "blue", [heir, n3]).map(drop)
    });
}

/// Runs `cluster recover` while some nodes are untold, and returns its output.
fn recover(node: &Node) -> Result<String> {
    let output = node.ctl_output(&RECOVER)?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.code() == Some(1) && error.contains("the recovery is not complete"),
        "{}: {error}",
        output.status
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs the command that `cluster recover` has printed.
fn trust(node: &Node, output: &str) -> Result<()> {
    let line = output.lines().find_map(|line| line.strip_prefix("    overlayctl ")).context("no command")?;
    node.ctl(&line.split(' ').map(|word| word.trim_matches('\'')).collect::<Vec<_>>()).map(drop)
}

/// Waits until the former CA is gone, and the cluster is healthy.
fn expect_end_of_recovery(manager: &Node, nodes: &[&Node]) -> Result<()> {
    eventually("no node needs the former CA", TIMEOUT * 3, || {
        ensure!(!manager.ask(&overlay_api::routes::CA_ROTATION.request())?.under_way);
        ensure!(manager.status()?.unrecovered.is_empty());
        Ok(())
    })?;
    for node in nodes {
        node.wait_ready(READY_TIMEOUT)?;
        wait_for_node_status(manager, node, NodeStatus::Ready)?;
    }
    ensure!(manager.ctl(&RECOVER)? == "All nodes trust this manager's CA.\n");
    expect_quiet(manager)
}

fn wait_for_same_version(nodes: &[&Node]) -> Result<()> {
    eventually("all nodes have the same version", TIMEOUT, || {
        let versions =
            nodes.iter().map(|node| Ok(node.status()?.intent_version)).collect::<Result<Vec<_>>>()?;
        ensure!(versions.iter().all(|version| *version == versions[0]), "{versions:?}");
        Ok(())
    })
}

fn wait_for_name(client: &LabEndpoint, name: &str, server: &LabEndpoint) -> Result<()> {
    let resolver = DnsClient::new(&client.netns, "10.77.0.1:53".parse()?, TIMEOUT)?;
    eventually(&format!("{name} has an address"), TIMEOUT, || {
        ensure!(resolver.addresses(name)?.into_iter().any(|address| address == server.ip4()));
        Ok(())
    })?;
    wait_for_ping(client, server)
}

/// What users have made, as a manager shows it.
fn configuration(manager: &Node) -> Result<(String, String, Vec<NodeId>, serde_json::Value)> {
    let worker: serde_json::Value = serde_json::from_str(&manager.ctl(&["node", "inspect", "n3"])?)?;
    let bans = manager.ctl(&["ban", "ls", "-q"])?;
    Ok((manager.ctl(&["export"])?, bans, ids(manager)?, worker[0]["labels"].clone()))
}

fn ids(node: &Node) -> Result<Vec<NodeId>> {
    Ok(node.node_rows()?.into_iter().map(|row| row.id).collect())
}

fn managers(node: &Node) -> Result<Vec<String>> {
    Ok(node.node_rows()?.into_iter().filter(|row| row.manager.is_some()).map(|row| row.hostname).collect())
}
