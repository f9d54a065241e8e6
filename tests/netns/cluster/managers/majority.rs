//! What `status` shows while no majority of the managers answers.

use std::time::Duration;

use anyhow::ensure;
use overlay_api::Majority;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use super::{create_network_eventually, form_three_managers_and_a_worker, wait_for_network};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

#[test]
fn every_node_reports_that_no_majority_of_managers_answers() {
    Lab::run(Topology::of(4), |lab| {
        let nodes: [&Node; 4] = lab.nodes();
        let [n1, n2, n3, worker] = nodes;
        form_three_managers_and_a_worker(lab)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [_, _, on_n3, on_worker] = attach_each(lab, "blue", nodes)?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        n1.kill()?;
        n3.wait_ready(READY_TIMEOUT)?;
        worker.wait_ready(READY_TIMEOUT)?;

        n2.kill()?;
        for node in [n3, worker] {
            eventually(&format!("{} reports the lost majority", node.name()), TIMEOUT * 2, || {
                let status = node.status()?;
                let waiting_for = status.waiting_for.join("\n");
                for words in ["no majority", "1 of 3", "n1", "n2", "traffic goes on", "--force-new-cluster"] {
                    ensure!(waiting_for.contains(words), "the node waits for: {waiting_for}");
                }
                ensure!(!status.ready, "{status:?}");
                let majority = status.manager.map(|manager| manager.majority);
                ensure!(matches!(majority, Some(Majority::Lost { .. })), "{majority:?}");
                Ok(())
            })?;
        }
        ensure!(
            worker.wait_ready(Duration::from_secs(1)).is_err(),
            "the worker is ready without a majority of managers"
        );
        wait_for_ping(&on_n3, &on_worker)?;

        n2.start()?;
        for node in [n2, n3, worker] {
            node.wait_ready(READY_TIMEOUT)?;
        }
        create_network_eventually(n3, "after")?;
        wait_for_network(&[n2, n3, worker], "after")
    });
}
