//! An agent may stop and start at any time, because the data path works without it.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::NodeStatus;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use crate::steps::{
    TIMEOUT, attach_each, create_network, start_probes, wait_for_endpoints, wait_for_node_status,
};

#[test]
fn no_packet_is_lost_when_agents_restart() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        lab.form_cluster()?;
        let probes = start_probes(lab, nodes)?;
        for node in nodes {
            node.kill()?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT)?;
            probes.wait_for_traffic()?;
        }
        for node in nodes {
            node.stop()?;
            probes.wait_for_traffic()?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT)?;
            probes.wait_for_traffic()?;
        }
        probes.stop_without_loss()
    });
}

#[test]
fn no_packet_is_lost_when_all_agents_restart_at_once() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b, c] = attach_each(lab, "blue", nodes)?;
        let probes = ProbeMesh::start(&[&a, &b, &c])?;
        nodes.iter().try_for_each(|node| node.kill())?;
        probes.wait_for_traffic()?;
        // Each must wait for the facts of those that start more slowly.
        std::thread::scope(|scope| {
            let starts = nodes.map(|node| scope.spawn(move || node.start()));
            starts.into_iter().try_for_each(|start| start.join().expect("no panic"))
        })?;
        probes.wait_for_traffic()?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

/// When an agent is stopped normally, for example for an upgrade, the other nodes show it as restarting.
#[test]
fn no_packet_is_lost_while_an_agent_is_stopped() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_cluster()?;
        let probes = start_probes(lab, nodes)?;
        let down_messages = |node: &Node| node.log().matches("member is down").count();
        let before = [down_messages(n1), down_messages(n2)];
        n3.stop()?;
        for (peer, before) in [n1, n2].into_iter().zip(before) {
            wait_for_node_status(peer, n3, NodeStatus::Restarting)?;
            eventually(
                &format!("the gossip membership of {} has n3 as down", peer.name()),
                TIMEOUT * 2,
                || {
                    ensure!(down_messages(peer) > before, "n3 is still up");
                    Ok(())
                },
            )?;
        }
        // This takes longer than the time after which the endpoints of a dead node are withdrawn.
        (0..6).try_for_each(|_| probes.wait_for_traffic())?;
        wait_for_node_status(n1, n3, NodeStatus::Restarting)?;
        wait_for_endpoints(&[n1, n2], &["blue/n1", "blue/n2", "blue/n3", "blue/sibling"])?;

        n3.start()?;
        n3.wait_ready(READY_TIMEOUT)?;
        wait_for_node_status(n1, n3, NodeStatus::Ready)?;
        probes.wait_for_traffic()?;
        probes.stop_without_loss()
    });
}

#[test]
fn traffic_flows_while_no_agent_runs() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        nodes.iter().try_for_each(|node| node.stop())?;
        for (from, to) in [(&a, &b), (&b, &a)] {
            for address in [to.ip4(), to.ip6()] {
                Ping::to(address).all_answered(&from.netns)?;
                // New connections work, too.
                tcp_transfer(&from.netns, &to.netns, address, 500_000)?;
            }
        }
        Ok(())
    });
}

/// With a normal priority, busy containers could delay the agent until the other nodes declare it dead.
#[test]
fn all_threads_of_the_agent_have_a_high_priority() {
    Lab::run(Topology::of(1), |lab| {
        let [node]: [&Node; 1] = lab.nodes();
        node.start()?;
        let threads =
            node.netns().output(Command::new("ps").args(["-L", "-o", "ni=", &node.pid()?.to_string()]))?;
        let nice: Vec<i32> = threads.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        ensure!(
            nice.len() > 1 && nice.iter().all(|nice| *nice < 0),
            "the nice values of its threads are {nice:?}"
        );
        Ok(())
    });
}

#[test]
fn an_agent_stops_although_a_client_has_an_unfinished_request() {
    Lab::run(Topology::of(1), |lab| {
        let [node]: [&Node; 1] = lab.nodes();
        node.start()?;
        let mut client = UnixStream::connect(node.socket())?;
        client.write_all(b"GET /v1/status HTTP/1.1\r\nHost: overlay\r\n")?;
        node.status()?;
        node.stop()
    });
}
