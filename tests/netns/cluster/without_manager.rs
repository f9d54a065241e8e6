//! The only manager is down: the data path and local operations continue, and a command that needs the manager fails
//! with an explanation.

use anyhow::ensure;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::services::mesh::{
    Hook, attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::{attach_each, create_network, pairs, wait_for_endpoints, wait_for_ping};

#[test]
fn workers_attach_and_detach_endpoints_without_the_manager() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [manager, n2, n3] = nodes;
        lab.form_cluster()?;
        create_network(manager, "blue", &["--allow-overlap"], &nodes)?;
        let [on_manager, on_n2, on_n3] = attach_each(lab, "blue", nodes)?;
        let brief = lab.attach(n3, "blue", "brief", &[])?;
        wait_for_ping(&brief, &on_manager)?;

        manager.kill()?;
        wait_for_ping(&on_n2, &on_n3)?;
        wait_for_ping(&on_n3, &on_n2)?;
        let new = lab.attach(n2, "blue", "new", &[])?;
        wait_for_ping(&new, &brief)?;
        n3.ctl(&["endpoint", "detach", "blue/brief"])?;
        let newer = lab.attach(n3, "blue", "newer", &[])?;
        wait_for_ping(&newer, &new)?;
        n2.ctl(&["endpoint", "detach", "blue/n2"])?;
        let refusal = n3.ctl_fails(&["network", "create", "green"])?;
        ensure!(refusal.contains("manager") && refusal.contains("hint:"), "the error is: {refusal}");

        // The manager learns the changes that it missed, and commands that need a manager work again.
        manager.start()?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        wait_for_endpoints(&nodes, &["blue/n1", "blue/n3", "blue/new", "blue/newer"])?;
        pairs(&[on_manager, on_n3, new.clone(), newer]).try_for_each(|(from, to)| wait_for_ping(from, to))?;
        create_network(manager, "green", &["--allow-overlap"], &nodes)?;
        let back = lab.attach(manager, "blue", "back", &[])?;
        wait_for_ping(&back, &new)
    });
}

#[test]
fn a_worker_that_restarts_without_a_manager_serves_from_its_replica() {
    const WEB: u16 = 8080;

    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let [manager, n2, n3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(manager, "web", WEB)?;
        let backend = attach_backend(lab, n2, "web", "a", "1")?;
        let on_n3 = lab.attach(n3, "blue", "n3", &[])?;
        wait_for_ping(&on_n3, &backend.endpoint)?;
        let workers = targets(&[n2, n3], WEB);
        wait_for_backends(&external, &workers, &["a"])?;

        manager.kill()?;
        for node in [n2, n3] {
            node.kill()?;
            node.start()?;
            eventually(&format!("{} waits only for the manager", node.name()), READY_TIMEOUT, || {
                let status = node.status()?;
                let [waiting_for] = &status.waiting_for[..] else { anyhow::bail!("{status:?}") };
                ensure!(waiting_for.contains("a manager") && !status.ready, "{status:?}");
                ensure!(status.manager.as_ref().is_some_and(|manager| !manager.reachable), "{status:?}");
                Ok(())
            })?;
        }
        n3.network("blue")?;
        wait_for_backends(&external, &workers, &["a"])?;
        let late = lab.attach(n3, "blue", "late", &[])?;
        wait_for_ping(&late, &backend.endpoint)?;
        wait_for_ping(&late, &on_n3)
    });
}
