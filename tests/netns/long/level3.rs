//! A cluster stays at level 2, beside the agents of 98b5dfd and with the way back to them, until a manifest changes something.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use overlay_api::model::Level;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, binaries, eventually, release};

#[test]
fn only_a_manifest_that_changes_something_ends_the_way_back() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let (old, new) = (release("98b5dfd")?.join("overlayd"), binaries::overlayd()?);
        let restart = |node: &Node, program: &Path| {
            node.stop()?;
            node.install(program.to_owned());
            node.start()?;
            node.wait_ready(READY_TIMEOUT)
        };
        let file = lab.folder().join("cluster.yaml").display().to_string();
        n2.install(old.clone());
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "a", "--if-not-exists"])?;
        fs::write(&file, n1.ctl(&["export"])?)?;
        n1.ctl(&["apply", "-f", &file])?;
        fs::write(&file, "networks: {b: }")?;
        let error = n1.ctl_fails(&["apply", "-f", &file])?;
        ensure!(error.contains("needs level 3, which these nodes do not support: n2\n"), "{error}");
        restart(n1, &old)?;

        restart(n1, &new)?;
        restart(n2, &new)?;
        eventually("all nodes support level 3", READY_TIMEOUT, || {
            n1.ctl(&["apply", "-f", &file, "--dry-run"])
        })?;
        ensure!(n1.status()?.level == Some(Level::BASE));
        ensure!(n1.ctl_stderr(&["apply", "-f", &file])?.contains("raises the cluster to level 3"));
        n2.network("b")?;
        // 98b5dfd starts with a state directory of any format. Going back by mistake must lose nothing.
        for (node, other) in [(n2, n1), (n1, n2)] {
            node.stop()?;
            node.install(old.clone());
            node.start()?;
            eventually("the other node names the agent", READY_TIMEOUT, || {
                let nodes = other.ctl(&["node", "ls"])?;
                ensure!(nodes.contains("Faulty (agent too old)"), "{nodes}");
                Ok(())
            })?;
            restart(node, &new)?;
            eventually("the node is at level 3 again", READY_TIMEOUT, || {
                ensure!(node.status()?.level == Some(Level::THIRD));
                node.network("b")
            })?;
        }
        n1.ctl(&["network", "rm", "b"])?;
        Ok(())
    });
}
