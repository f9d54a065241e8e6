//! An agent is replaced by a release with different BPF programs and maps, and the data path continues without loss.

use std::path::Path;

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, binaries, eventually};

use crate::datapath::handover::{connections_survive, set_max_flows};
use crate::services::mesh::Hook;
use crate::steps::{TIMEOUT, start_probes};

#[test]
fn no_packet_is_lost_when_an_upgrade_changes_the_map_layout() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let releases = [binaries::overlayd_next()?, binaries::overlayd()?];
        lab.form_cluster()?;
        let probes = start_probes(lab, nodes)?;
        let mut layouts = [layout(nodes[0])?, String::new()];
        // All nodes are upgraded one after the other, and then downgraded again.
        for release in releases {
            for node in nodes {
                node.stop()?;
                node.install(release.clone());
                node.start()?;
                node.wait_ready(READY_TIMEOUT)?;
                probes.wait_for_traffic()?;
                let now = eventually("the maps of the old layout are removed", TIMEOUT, || layout(node))?;
                ensure!(now != layouts[0], "{} has the same layout as before: {now}", node.name());
                layouts[1] = now;
                let failures = node.status()?.failures;
                ensure!(failures.is_empty(), "{failures:?}");
            }
            layouts.reverse();
        }
        probes.stop_without_loss()
    });
}

#[test]
fn connections_survive_an_upgrade_that_changes_the_layout_of_flows_and_the_way_back() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        lab.all_nodes().iter().try_for_each(|node| set_max_flows(node, 40_000))?;
        let [upgrade, downgrade] = [binaries::overlayd_next()?, binaries::overlayd()?].map(|release| {
            move |node: &Node| {
                node.install(release.clone());
                Ok(())
            }
        });
        connections_survive(lab, &[&upgrade, &downgrade])
    });
}

/// The layout version in the path of the pinned maps. Exactly one version must be pinned.
fn layout(node: &Node) -> Result<String> {
    let mut layouts: Vec<_> = node
        .pins()
        .iter()
        .filter(|pin| pin.parent().is_some_and(|folder| folder.ends_with("maps")))
        .filter_map(|pin| pin.parent().and_then(Path::parent).map(|layout| layout.display().to_string()))
        .filter_map(|path| path.rsplit('/').next().map(str::to_owned))
        .collect();
    layouts.dedup();
    let [layout] = &layouts[..] else { anyhow::bail!("the pinned layouts are {layouts:?}") };
    Ok(layout.clone())
}
