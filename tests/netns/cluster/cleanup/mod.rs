//! Removing an endpoint, a node's state or a node leaves nothing behind, and addresses can be used again at once.

mod foreign_files;

use anyhow::{Result, ensure};
use nix::mount::{MsFlags, mount};
use overlay_api::NodeRow;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, wait_for_endpoints, wait_for_ping};

#[test]
fn cleanup_removes_everything_that_the_agent_created() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        let before = [node_state(n1)?, node_state(n2)?];
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let endpoints = attach_each(lab, "blue", nodes)?;
        // One agent is stopped before the cleanup, the other one is killed.
        n1.stop()?;
        n2.kill()?;
        for ((node, endpoint), before) in nodes.into_iter().zip(&endpoints).zip(&before) {
            ensure!(
                node_state(node)? != *before,
                "there is nothing to clean up, so this test would prove nothing"
            );
            let (succeeded, output) = node.run_agent(&["cleanup"])?;
            ensure!(succeeded, "cleanup on {}: {output}", node.name());
            let interfaces = endpoint.netns.interfaces()?;
            ensure!(interfaces == ["lo"], "the endpoint on {} has {interfaces:?}", node.name());
            let after = node_state(node)?;
            ensure!(after == *before, "before: {before:#?}\nafter: {after:#?}");
        }
        // A second cleanup has nothing to do and succeeds. Then the agent starts as on a new node.
        let (succeeded, output) = n1.run_agent(&["cleanup"])?;
        ensure!(succeeded, "a second cleanup: {output}");
        n1.start()?;
        ensure!(
            n1.status()?.node.is_none(),
            "the node is still a member after the cleanup: {:?}",
            n1.status()?
        );
        Ok(())
    });
}

/// As when the package is removed, and installed again later.
#[test]
fn a_node_returns_to_its_cluster_after_a_cleanup_that_keeps_the_state() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [_, endpoint] = attach_each(lab, "blue", nodes)?;
        n2.stop()?;
        let (succeeded, output) = n2.run_agent(&["cleanup", "--keep-state"])?;
        ensure!(succeeded, "cleanup: {output}");
        let interfaces = endpoint.netns.interfaces()?;
        ensure!(interfaces == ["lo"], "the endpoint has {interfaces:?}");
        wait_for_endpoints(&[n1], &["blue/n1"])?;
        n2.start()?;
        n2.wait_ready(READY_TIMEOUT)?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2"])
    });
}

/// When the agent runs in a container, its state directory is a bind mount of a directory of the host. `cleanup` cannot
/// delete a mount point, but must delete its contents.
#[test]
fn cleanup_empties_a_state_directory_that_is_a_mount_point() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let dir = node.state_dir();
        std::fs::create_dir_all(&dir)?;
        mount(Some(&dir), &dir, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        lab.form_cluster()?;
        node.stop()?;
        let (succeeded, output) = node.run_agent(&["cleanup"])?;
        ensure!(succeeded, "cleanup: {output}");
        let remaining: Vec<_> = std::fs::read_dir(&dir)?.collect();
        ensure!(remaining.is_empty(), "{remaining:?} still exists");
        Ok(())
    });
}

#[test]
fn a_node_that_joins_again_after_a_cleanup_replaces_its_old_entry() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        let token = lab.form_cluster_of(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, _] = attach_each(lab, "blue", nodes)?;
        n2.stop()?;
        let (succeeded, output) = n2.run_agent(&["cleanup"])?;
        ensure!(succeeded, "cleanup: {output}");
        // n2 was stopped normally, so the others would wait for its restart. After the cleanup, they do not wait any
        // more.
        wait_for_endpoints(&[n1], &["blue/n1"])?;
        n2.start()?;
        n2.join_cluster(&token, n1)?;
        n2.wait_ready(READY_TIMEOUT)?;
        let members: Vec<NodeRow> = n1.ctl_json(&["node", "ls"])?;
        ensure!(members.len() == 2, "{members:?}");
        let again = lab.attach(n2, "blue", "again", &[])?;
        wait_for_endpoints(&nodes, &["blue/again", "blue/n1"])?;
        wait_for_ping(&a, &again)
    });
}

#[test]
fn a_worker_reports_that_its_manager_is_in_another_cluster() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        n1.stop()?;
        let (succeeded, output) = n1.run_agent(&["cleanup"])?;
        ensure!(succeeded, "cleanup: {output}");
        n1.start()?;
        let token = n1.init_cluster()?;

        let other = format!("the manager at {}:2377 belongs to another cluster", n1.addr());
        eventually("n2 reports the other cluster", TIMEOUT * 2, || {
            let waiting_for = n2.status()?.waiting_for.join("\n");
            for words in [&other, "overlayctl cluster leave --force"] {
                ensure!(waiting_for.contains(words), "n2 waits for: {waiting_for}");
            }
            Ok(())
        })?;
        expect_error(n2, &["network", "create", "blue"], &[&other])?;
        ensure!(!n2.log().contains("UnknownIssuer"), "{}", n2.log());
        eventually("n1 logs that n2 belongs to another cluster", TIMEOUT, || {
            let output = n1.log().lines().any(|line| {
                line.contains(&n2.addr().to_string()) && line.contains("it belongs to another cluster")
            });
            ensure!(output, "{}", n1.log());
            Ok(())
        })?;

        n2.ctl(&["cluster", "leave", "--force"])?;
        n2.join_cluster(&token, n1)?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))
    });
}

#[test]
fn an_address_can_move_to_another_endpoint_at_once() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, _] = attach_each(lab, "blue", nodes)?;
        let address = ["--ip", "10.77.0.50", "--ip6", "fd77::50"];
        // Each mover has the same IP address and another MAC address. The endpoint `a` may keep its old neighbour entry
        // for half a minute.
        for (round, node) in [n2, n2, n1].into_iter().enumerate() {
            let name = format!("mover{round}");
            let mover = lab.attach(node, "blue", &name, &address)?;
            wait_for_ping(&a, &mover)?;
            node.ctl(&["endpoint", "detach", &name])?;
            wait_for_endpoints(&nodes, &["blue/n1", "blue/n2"])?;
        }
        Ok(())
    });
}

#[test]
fn an_endpoint_is_removed_with_its_network_namespace() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let before = nodes[1].netns().interfaces()?;
        let gone = lab.attach(nodes[1], "blue", "gone", &[])?;
        wait_for_endpoints(&nodes, &["blue/gone", "blue/n1", "blue/n2"])?;
        gone.netns.delete()?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n2"])?;
        let remaining = nodes[1].netns().interfaces()?;
        ensure!(remaining == before, "{remaining:?} instead of {before:?}");
        wait_for_ping(&a, &b)
    });
}

/// Everything that an agent creates on a node: interfaces, routing rules, routes and files.
fn node_state(node: &Node) -> Result<Vec<String>> {
    let mut traces = node.netns().interfaces()?;
    for question in ["rule show", "route show table main", "-6 route show table main"] {
        traces.extend(node.netns().ip(question)?.lines().map(str::to_owned));
    }
    for folder in [node.bpf_dir(), node.state_dir()] {
        for entry in std::fs::read_dir(folder).into_iter().flatten() {
            traces.push(entry?.path().display().to_string());
        }
    }
    Ok(traces)
}
