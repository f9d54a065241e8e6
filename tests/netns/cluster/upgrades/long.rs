//! Running clusters of earlier releases are upgraded. These tests build those releases from git.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use overlay_api::NodeRow;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{
    EchoServer, ExternalNetwork, Lab, Node, ProbeMesh, Topology, Tunnel, binaries, command, eventually,
    release,
};
use overlayd_cluster::store::{Edit, Key, Store};
use serde_json::Value;

use super::agreed_state;
use crate::datapath::handover::{connections_survive, wait_for_one_flow_table};
use crate::services::mesh::{
    Hook, TARGET_PORT, attach_backend, cluster_with_client, targets, wait_for_backends,
};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

#[test]
fn nodes_of_eb28f16_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("eb28f16");
}

#[test]
fn nodes_of_ce2c40d_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("ce2c40d");
}

#[test]
fn nodes_of_7b6202d_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("7b6202d");
}

#[test]
fn nodes_of_9dd4d0e_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("9dd4d0e");
}

#[test]
fn nodes_of_173ed4e_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("173ed4e");
}

#[test]
fn nodes_of_0b44f1c_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("0b44f1c");
}

#[test]
fn nodes_of_98b5dfd_are_upgraded_and_taken_back_in_any_order() {
    upgrade_and_take_back("98b5dfd");
}

#[test]
fn connections_survive_an_upgrade_from_eb28f16_and_the_way_back() {
    connections_survive_both_ways("eb28f16");
}

#[test]
fn connections_survive_an_upgrade_from_ce2c40d_and_the_way_back() {
    connections_survive_both_ways("ce2c40d");
}

#[test]
fn connections_survive_an_upgrade_from_7b6202d_and_the_way_back() {
    connections_survive_both_ways("7b6202d");
}

#[test]
fn connections_survive_an_upgrade_from_9dd4d0e_and_the_way_back() {
    connections_survive_both_ways("9dd4d0e");
}

#[test]
fn connections_survive_an_upgrade_from_173ed4e_and_the_way_back() {
    connections_survive_both_ways("173ed4e");
}

fn connections_survive_both_ways(former: &str) {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let old = release(former)?.join("overlayd");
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

/// Its flow table is a hash map, and today's is not.
#[test]
fn connections_survive_an_upgrade_from_0b44f1c() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let (old, new) = (release("0b44f1c")?.join("overlayd"), binaries::overlayd()?);
        lab.all_nodes().iter().for_each(|node| node.install(old.clone()));
        let upgrade = |node: &Node| {
            node.install(new.clone());
            Ok(())
        };
        connections_survive(lab, &[&upgrade])
    });
}

/// With SNAT, the flows alone know the client.
#[test]
fn a_node_that_goes_back_to_0b44f1c_keeps_its_flows() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let [n1, n2, _] = lab.nodes();
        let (old, new) = (release("0b44f1c")?.join("overlayd"), binaries::overlayd()?);
        lab.all_nodes().iter().for_each(|node| node.install(old.clone()));
        let external = cluster_with_client(lab)?;
        let change_to = |program: &PathBuf| {
            n1.stop()?;
            n1.install(program.clone());
            n1.start()?;
            n1.wait_ready(READY_TIMEOUT)?;
            wait_for_one_flow_table(n1)
        };
        n1.ctl(&["service", "create", "web", "--network", "blue", "-p", "8080:80", "--source-ip", "snat"])?;
        change_to(&new)?;
        let _backend = attach_backend(lab, n2, "web", "web1", "1")?;
        let target = SocketAddr::new(n1.addr(), 8080);
        let open = || external.client().run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT));
        let mut connection =
            eventually("the service answers", TIMEOUT, open)?.expecting(ExpectedSource::Target);
        connection.ask(b"before")?;
        let established = || {
            let flows: Vec<Value> = n1.ctl_json(&["flow", "ls"])?;
            anyhow::Ok(flows.iter().filter(|flow| flow["state"] == "established").count())
        };
        ensure!(established()? == 1);
        change_to(&old)?;
        ensure!(established()? == 1, "the flow is lost");
        connection.ask(b"after").map(drop)
    });
}

#[test]
fn nodes_of_9dd4d0e_understand_what_was_stored_and_sent_one_endpoint_at_a_time() {
    Lab::run(Topology::of(3), |lab| {
        let [manager, busy, late] = lab.nodes();
        let (old, new) = (release("9dd4d0e")?.join("overlayd"), binaries::overlayd()?);
        manager.install(old.clone());
        late.install(old.clone());
        let token = lab.form_cluster_of(&[manager, busy])?;
        create_network(manager, "blue", &[], &[manager, busy])?;
        // With a policy, the node also stores a quarantine.
        manager.ctl(&["policy", "create", "open", "--for", "all", "--in", "all"])?;
        let client = lab.attach(manager, "blue", "client", &[])?;
        let attach = |number: usize| lab.attach(busy, "blue", &format!("c{number}"), &[]);
        let mut endpoints = (0..Edit::SHORT_LIST + 4).map(attach).collect::<anyhow::Result<Vec<_>>>()?;
        let knows = |node: &Node, names: &[String]| {
            eventually(&format!("{} knows the endpoints", node.name()), READY_TIMEOUT, || {
                let known = node.endpoints()?;
                ensure!(known == names, "{known:?}");
                Ok(())
            })
        };

        // A resync may come between the attach and the crash.
        let names = eventually("the agent crashes with edits in its store", READY_TIMEOUT, || {
            endpoints.push(attach(endpoints.len())?);
            let names = busy.endpoints()?;
            busy.kill()?;
            let store = Store::inspect(&busy.state_dir())?;
            if !(store.has_edits(Key::Attachments) && store.has_edits(Key::Quarantine)) {
                busy.start()?;
                busy.wait_ready(READY_TIMEOUT)?;
                anyhow::bail!("it has none");
            }
            Ok(names)
        })?;
        busy.install(old.clone());
        let (has_run, said) = busy.run_agent(&[])?;
        ensure!(!has_run && said.contains("install that version"), "{said}");
        wait_for_ping(&client, &endpoints[0])?;
        busy.install(new.clone());
        let (has_run, said) = busy.run_agent(&["compact-state"])?;
        ensure!(has_run, "{said}");
        for program in [old.clone(), new] {
            busy.install(program.clone());
            busy.start()?;
            busy.wait_ready(READY_TIMEOUT)?;
            knows(busy, &names)?;
            if program == old {
                busy.stop()?;
            }
        }
        late.start()?;
        late.join_cluster(&token, manager)?;
        late.wait_ready(READY_TIMEOUT)?;
        knows(late, &names)?;

        busy.ctl(&["endpoint", "detach", "blue/c0"])?;
        let last = attach(endpoints.len())?;
        let names = busy.endpoints()?;
        busy.stop()?;
        knows(manager, &names)?;
        // The owner is away, so the manager passes its facts on, with the signature of its last push.
        late.stop()?;
        late.start()?;
        knows(late, &names)?;

        busy.install(old);
        busy.start()?;
        busy.wait_ready(READY_TIMEOUT)?;
        for node in [busy, manager, late] {
            knows(node, &names)?;
        }
        ensure!(!busy.log().contains("the quarantine of addresses is lost"));
        wait_for_ping(&client, &last)
    });
}

fn upgrade_and_take_back(former: &str) {
    Lab::run(Topology::of(4), |lab| {
        let nodes @ [n1, n2, n3, worker] = lab.nodes();
        let (old, new) = (release(former)?.join("overlayd"), binaries::overlayd()?);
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
fn a_running_cluster_of_3b8f79e_is_upgraded_together_and_goes_back_by_the_copies() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let (old, external) = (release("3b8f79e")?, ExternalNetwork::of(lab)?);
        let old_ctl = |node: &Node, arguments: &str| {
            let mut ctl = Command::new(old.join("overlayctl"));
            command::output(ctl.arg("--socket").arg(node.socket()).args(arguments.split_whitespace()))
        };
        let start_old = |node: &Node| {
            let mut agent = Command::new(old.join("overlayd"));
            agent.args(["--config", "/dev/null", "--hostname", node.name()]);
            agent.arg("--state-dir").arg(node.state_dir()).arg("--bpf-dir").arg(node.bpf_dir());
            let agent =
                OldAgent(node.netns().start(agent.arg("--socket").arg(node.socket()).stderr(Stdio::null()))?);
            eventually("the agent of 3b8f79e answers", READY_TIMEOUT, || old_ctl(node, "status"))?;
            anyhow::Ok(agent)
        };
        let agents = [start_old(n1)?, start_old(n2)?, start_old(n3)?];
        let token = old_ctl(n1, &format!("cluster init -q --advertise-addr {}", n1.addr()))?;
        old_ctl(n1, "status --wait")?;
        old_ctl(n1, "network create blue --subnet 10.77.0.0/24 --subnet fd77::/64")?;
        old_ctl(n1, "service create web --network blue -p 8080:80 -p 8080:80/udp")?;
        let mut containers = Vec::new();
        for node in [n2, n3] {
            let (name, netns) = (node.name(), lab.namespace(&format!("on-{}", node.name()))?);
            old_ctl(node, &format!("cluster join --token {token} {}:2377", n1.addr()))?;
            old_ctl(
                node,
                &format!(
                    "endpoint attach --network blue --service web --name {name} --netns {}",
                    netns.name()
                ),
            )?;
            containers.push((
                EchoServer::start(&netns, name, TARGET_PORT)?,
                netns.ip("-o -4 address")?,
                netns,
            ));
        }
        old_ctl(n1, "node promote n2")?;
        let serves = || wait_for_backends(&external, &targets(&nodes, 8080), &["n2", "n3"]);
        serves()?;

        drop(agents);
        nodes.iter().try_for_each(|node| node.start())?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        serves()?;
        agreed_state(lab, &[n1, n2])?;
        for (_, interfaces, netns) in &containers {
            ensure!(netns.ip("-o -4 address")? == *interfaces, "{} has another interface", netns.name());
        }

        for node in nodes {
            node.stop()?;
            let (succeeded, output) = node.run_agent(&["cleanup", "--keep-state"])?;
            ensure!(succeeded, "{output}");
            let restore = r#"for copy in *.format-1; do mv "$copy" "${copy%.format-1}"; done"#;
            command::output(Command::new("sh").args(["-ec", restore]).current_dir(node.state_dir()))?;
        }
        let _agents = [start_old(n1)?, start_old(n2)?, start_old(n3)?];
        nodes.iter().try_for_each(|node| old_ctl(node, "status --wait").map(drop))?;
        serves()
    });
}

/// An agent of 3b8f79e, which does not know the lab's settings. Dropping it kills it.
struct OldAgent(Child);

impl Drop for OldAgent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_cluster_of_format_3_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| super::comes_up_whole(lab, "format3", 3));
}

/// This cluster encrypts, so packets pass only if each node still has its key.
#[test]
fn a_cluster_of_format_4_comes_up_whole() {
    Lab::run(Topology::of(4), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        super::comes_up_whole(lab, "format4", 4)
    });
}

#[test]
fn a_cluster_of_format_5_comes_up_whole() {
    comes_up_at_level_5("format5");
}

#[test]
fn a_cluster_of_173ed4e_comes_up_whole() {
    comes_up_at_level_5("173ed4e");
}

#[test]
fn a_cluster_of_9dd4d0e_comes_up_whole() {
    comes_up_at_level_5("9dd4d0e");
}

#[test]
fn a_cluster_of_7b6202d_comes_up_whole() {
    comes_up_at_level_5("7b6202d");
}

#[test]
fn a_cluster_of_format_6_comes_up_whole() {
    comes_up_with_projects("format6", 6);
}

#[test]
fn a_cluster_of_ce2c40d_comes_up_whole() {
    comes_up_with_projects("ce2c40d", 6);
}

#[test]
fn a_cluster_of_format_7_comes_up_whole() {
    comes_up_with_projects("format7", 7);
}

#[test]
fn a_cluster_of_eb28f16_comes_up_whole_at_each_level() {
    Lab::run(Topology::of(4), |lab| super::comes_up_whole(lab, "eb28f16-level2", 2));
    comes_up_at_level_5("eb28f16-level5");
    comes_up_with_projects("eb28f16-level6", 6);
    comes_up_with_projects("eb28f16", 7);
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
    comes_up_with_projects("format8", 8);
}

fn comes_up_with_projects(fixture: &str, level: u8) {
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

fn comes_up_at_level_5(fixture: &str) {
    Lab::run(Topology::of(4), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        super::comes_up_whole(lab, fixture, 5)?;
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
