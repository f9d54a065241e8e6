//! Running clusters of the last release are upgraded, and the stored clusters of all formats come up.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use overlay_api::NodeRow;
use overlay_api::model::{Level, Protocol};
use overlay_harness::client::is_closed;
use overlay_harness::conversations::{LongConversations, ShortConversations};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{
    ExternalNetwork, LAST_RELEASE, Lab, Node, ProbeMesh, Topology, Tunnel, binaries, eventually, release,
};

use super::{agreed_state, wait_for_level};
use crate::datapath::encryption::form_encrypted;
use crate::datapath::handover::connections_survive;
use crate::services::mesh::{Hook, TARGET_PORT, attach_backend, create_service, wait_for_backends};
use crate::steps::{attach_each, create_network, expect_error, wait_for_ping};

const PORT: u16 = 8080;
const FLOATING_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 50));
/// What `compose up` records of a project on a host.
const PROJECT: &str =
    r#"overlay.compose.shop={"services":["db"],"data":{"db":["shop_data"]},"recorded":true}"#;

#[test]
fn an_encrypted_cluster_is_upgraded_under_load_and_rises_without_a_lost_connection() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let (old, new) = (release(LAST_RELEASE)?.join("overlayd"), binaries::overlayd()?);
        nodes.iter().for_each(|node| node.install(old.clone()));
        let (_tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        form_encrypted(&nodes)?;
        n1.ctl(&["node", "promote", "n2", "n3"])?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", PORT)?;
        let backends = [attach_backend(lab, n2, "web", "a", "1")?, attach_backend(lab, n3, "web", "b", "1")?];
        let client = lab.attach(n1, "blue", "client", &["--label", "overlay.tag.role=client"])?;
        let stranger = lab.attach(n1, "blue", "stranger", &[])?;
        n1.ctl(&["node", "update", "n2", "--label-add", PROJECT])?;
        n1.ctl(&["address", "create", "front", &FLOATING_IP.to_string()])?;
        n1.ctl(&[
            "policy",
            "create",
            "web",
            "--for=service=web",
            "--in=tag.role=client",
            "--in=outside",
            "--wait",
        ])?;

        let tcp = |ip, port| (Protocol::Tcp, SocketAddr::new(ip, port));
        let inside = backends.each_ref().map(|backend| tcp(backend.endpoint.ip4(), TARGET_PORT));
        let published = [FLOATING_IP, n1.address(false), n2.address(false)].map(|ip| tcp(ip, PORT));
        let over_ipv6 = nodes.map(|node| tcp(node.address(true), PORT));
        wait_for_backends(&external, &[published, over_ipv6].concat(), &["a", "b"])?;
        n1.ctl(&["ban", "add", &external.address(true).to_string()])?;
        let nothing_is_open_or_lost = || {
            let banned = over_ipv6.map(|target| (external.client(), target));
            for (from, (protocol, to)) in banned.into_iter().chain(inside.map(|it| (&stranger.netns, it))) {
                ensure!(is_closed(from, protocol, to)?, "{to} is open");
            }
            let node = n3.ctl(&["node", "inspect", "n2"])?;
            ensure!(node.contains("shop_data"), "{node}");
            Ok(())
        };
        eventually("the ban holds", READY_TIMEOUT, nothing_is_open_or_lost)?;

        let lasting = [
            LongConversations::start(&client.netns, &inside, 2)?,
            LongConversations::start(external.client(), &published, 2)?,
        ];
        // The maps of the two releases differ, and a node takes no new flow in the moment in which it changes over.
        let brief = ShortConversations::start_patient(external.client(), &published);
        let raise = ["cluster", "update", "--level", "8"];
        let switch = |node: &Node, program: &PathBuf| -> Result<()> {
            node.stop()?;
            node.install(program.clone());
            node.start()?;
            nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
            nothing_is_open_or_lost()
        };
        for (node, program) in [(n3, &new), (n2, &new), (n1, &new), (n2, &old)] {
            switch(node, program)?;
        }
        eventually("the node of the last release holds the level down", READY_TIMEOUT, || {
            let rows = n1.node_rows()?;
            ensure!(rows.iter().any(|row| Level::of_version(&row.version) == Level::SEVENTH), "{rows:?}");
            Ok(())
        })?;
        expect_error(n1, &raise, &["level 8", "n2"])?;
        switch(n2, &new)?;
        wait_for_level(&nodes, Level::SEVENTH)?;
        eventually("the level rises", READY_TIMEOUT, || n1.ctl(&raise))?;
        wait_for_level(&nodes, Level::EIGHTH)?;
        nothing_is_open_or_lost()?;

        for conversations in lasting {
            conversations.wait_for_answers(10)?;
            let reports = conversations.stop();
            ensure!(reports.iter().all(|report| report.succeeded()), "{reports:#?}");
        }
        let attempts = brief.stop()?;
        let failed = Vec::from_iter(attempts.iter().filter(|attempt| attempt.answer.is_err()));
        ensure!(!attempts.is_empty() && failed.is_empty(), "of {}: {failed:#?}", attempts.len());
        Ok(())
    });
}

#[test]
fn connections_survive_an_upgrade_and_the_way_back() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let old = release(LAST_RELEASE)?.join("overlayd");
        lab.all_nodes().iter().for_each(|node| node.install(old.clone()));
        let [upgrade, downgrade] = [binaries::overlayd()?, old].map(|program| {
            move |node: &Node| {
                node.install(program.clone());
                Ok(())
            }
        });
        connections_survive(lab, &[&upgrade, &downgrade])
    });
}

#[test]
fn nodes_are_upgraded_and_taken_back_in_any_order() {
    Lab::run(Topology::of(4), |lab| {
        let nodes @ [n1, n2, n3, worker] = lab.nodes();
        let (old, new) = (release(LAST_RELEASE)?.join("overlayd"), binaries::overlayd()?);
        nodes.iter().for_each(|node| node.install(old.clone()));
        lab.form_cluster()?;
        n1.ctl(&["node", "promote", "n2", "n3"])?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&endpoints.each_ref())?;
        let up = [worker, n1, n3, n2].map(|node| (node, &new));
        let back = [n1, worker, n2, n3].map(|node| (node, &old));
        for (step, (node, program)) in up.into_iter().chain(back).enumerate() {
            node.stop()?;
            node.install(program.clone());
            node.start()?;
            nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
            let name = format!("step{step}");
            nodes[step % 3].ctl(&["service", "create", &name, "--network", "blue", "--source-ip", "snat"])?;
            let added =
                lab.attach(node, "blue", &format!("at-{name}"), &["--ip", &format!("10.77.0.1{step}")])?;
            endpoints.iter().try_for_each(|other| wait_for_ping(other, &added))?;
            ensure!(agreed_state(lab, &[n1, n2, n3])?.intent.services.len() == step + 1);
            let version = node.status()?.version;
            let rows: Vec<NodeRow> = n2.ctl_json(&["node", "ls"])?;
            ensure!(rows.iter().any(|row| row.hostname == node.name() && row.version == version), "{rows:?}");
        }
        probes.stop_without_loss()
    });
}

#[test]
fn a_cluster_of_format_3_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| super::comes_up_whole(lab, "format3", Level::SEVENTH));
}

/// This cluster encrypts, so packets pass only if each node still has its key.
#[test]
fn a_cluster_of_format_4_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        super::comes_up_whole(lab, "format4", Level::SEVENTH)
    });
}

#[test]
fn a_cluster_of_format_5_comes_up_whole() {
    comes_up_with_policies("format5");
}

#[test]
fn a_cluster_of_173ed4e_comes_up_whole() {
    comes_up_with_policies("173ed4e");
}

#[test]
fn a_cluster_of_9dd4d0e_comes_up_whole() {
    comes_up_with_policies("9dd4d0e");
}

#[test]
fn a_cluster_of_7b6202d_comes_up_whole() {
    comes_up_with_policies("7b6202d");
}

#[test]
fn a_cluster_of_format_6_comes_up_whole() {
    comes_up_with_projects("format6", Level::SEVENTH);
}

#[test]
fn a_cluster_of_ce2c40d_comes_up_whole() {
    comes_up_with_projects("ce2c40d", Level::SEVENTH);
}

#[test]
fn a_cluster_of_format_7_comes_up_whole() {
    comes_up_with_projects("format7", Level::SEVENTH);
}

#[test]
fn a_cluster_of_eb28f16_comes_up_whole_at_each_level() {
    Lab::run(Topology::of(4), |lab| super::comes_up_whole(lab, "eb28f16-level2", Level::SEVENTH));
    comes_up_with_policies("eb28f16-level5");
    comes_up_with_projects("eb28f16-level6", Level::SEVENTH);
    comes_up_with_projects("eb28f16", Level::SEVENTH);
}

#[test]
fn an_expiry_that_eb28f16_has_begun_is_completed() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        super::unpack(lab, "eb28f16-expiry")?;
        n1.start()?;
        eventually("the manager ends the worker's drains", READY_TIMEOUT, || {
            let intent = agreed_state(lab, &[n1])?.intent;
            ensure!(intent.service("web")?.drained.is_empty() && intent.removed.is_empty(), "{intent:?}");
            Ok(())
        })
    });
}

#[test]
fn a_cluster_of_format_8_comes_up_whole() {
    comes_up_with_projects("format8", Level::EIGHTH);
}

fn comes_up_with_projects(fixture: &str, level: Level) {
    Lab::run(Topology::of(4), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        super::comes_up_whole(lab, fixture, level)?;
        let nodes = lab.all_nodes()[3].ctl(&["node", "inspect", "n2", "n3", "-o", "json"])?;
        ensure!(
            ["shop_data", "overlay.spare.shop.db", "db:17"].iter().all(|it| nodes.contains(it)),
            "{nodes}"
        );
        Ok(())
    });
}

fn comes_up_with_policies(fixture: &str) {
    Lab::run(Topology::of(4), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        super::comes_up_whole(lab, fixture, Level::SEVENTH)?;
        let status = lab.all_nodes()[3].ctl(&["status"])?;
        ensure!(status.contains("of images: ignore"), "{status}");
        let exported = lab.all_nodes()[0].ctl(&["export"])?;
        for setting in
            ["dns:*.example.com", "10.1.0.0/16", "203.0.113.51", "10.79.0.250=till", "egress: front"]
        {
            ensure!(exported.contains(setting), "{setting} is missing in {exported}");
        }
        Ok(())
    });
}
