//! What waits for all nodes names the dead workers and the way on, and continues once they are removed.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Child;

use anyhow::{Context as _, Result, ensure};
use overlay_api::{NodeStatus, routes};
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, wait_for_node_status};

const PRUNE: &str = "`overlayctl node prune`";

#[test]
fn a_rotation_names_dead_workers_and_ends_after_their_removal() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        destroy(lab, &[n2, n3])?;
        n1.ctl(&["network", "create", "blue"])?;
        let refusal = n1.ask(&routes::REMOVE_UNUSED_NETWORK.request("blue")).map(drop).unwrap_err();
        ensure!(format!("{refusal:#}").contains("n2 and n3"), "{refusal:#}");
        Waiting::start(lab, "policy create closed --for all --in none --wait", "n2 and n3")?.ends()?;

        Waiting::start(lab, "cluster ca rotate --detach", "n2 and n3")?.ends()?;
        let rotation = Waiting::start(lab, "cluster ca rotate", "n2 and n3")?;
        n1.ctl(&["node", "rm", "n2", "n3"])?;
        rotation.ends()
    });
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[test]
    fn encryption_changes_after_the_removal_of_dead_workers() {
        Lab::run(Topology::of(4), |lab| {
            let [n1, _, n3, n4] = lab.nodes();
            let _tunnels = overlay_harness::Tunnel::on_all(lab)?;
            lab.form_cluster()?;
            for (state, dead) in [("on", n4), ("off", n3)] {
                destroy(lab, &[dead])?;
                let change = Waiting::start(lab, &format!("cluster encryption {state}"), dead.name())?;
                let said = n1.ctl(&["cluster", "encryption"])?;
                ensure!(said.contains(PRUNE) && !said.contains("allow UDP"), "{said}");
                n1.ctl(&["node", "rm", dead.name()])?;
                change.ends()?;
            }
            Ok(())
        });
    }
}

fn destroy(lab: &Lab, workers: &[&Node]) -> Result<()> {
    for worker in workers {
        lab.disconnect(worker)?;
        worker.kill()?;
    }
    workers.iter().try_for_each(|worker| wait_for_node_status(&lab.all_nodes()[0], worker, NodeStatus::Down))
}

/// A command on the manager, with the file that has its progress.
struct Waiting(Child, PathBuf);

impl Waiting {
    /// Returns when the command has named these nodes and the way on.
    fn start(lab: &Lab, command: &str, nodes: &str) -> Result<Self> {
        let file = lab.folder().join("progress");
        let mut program = lab.all_nodes()[0].overlayctl()?;
        let output = File::create(&file)?;
        let waiting =
            Self(program.args(command.split(' ')).stdout(output.try_clone()?).stderr(output).spawn()?, file);
        eventually(&format!("`{command}` names {nodes}"), TIMEOUT, || {
            let said = fs::read_to_string(&waiting.1)?;
            ensure!(said.contains(nodes) && said.contains(PRUNE), "{said}");
            Ok(())
        })?;
        Ok(waiting)
    }

    fn ends(mut self) -> Result<()> {
        let status = eventually("the command ends", 6 * TIMEOUT, || self.0.try_wait()?.context("it waits"))?;
        ensure!(status.success(), "{}", fs::read_to_string(&self.1)?);
        Ok(())
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
