//! After random partitions, restarts and changes, five nodes soon show the same backends.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use crate::services::mesh::{attach_backend, create_service};
use crate::steps::create_network;

const ROUNDS: usize = 6;
const TIME_TO_AGREE: Duration = Duration::from_secs(12);

#[test]
fn all_nodes_show_the_same_backends_soon_after_the_last_fault() {
    Lab::run(Topology::of(5).without_capture(), |lab| {
        let seed = std::env::var("OVERLAY_SEED").map_or(Ok(1), |seed| seed.parse())?;
        println!("OVERLAY_SEED={seed}");
        let (nodes, mut random): ([&Node; 5], _) = (lab.nodes(), StdRng::seed_from_u64(seed));
        lab.form_cluster()?;
        nodes[1..3].iter().try_for_each(|node| nodes[0].ctl(&["node", "promote", node.name()]).map(drop))?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        create_service(nodes[0], "web", 8080)?;
        let mut backends = Vec::new();
        for node in nodes {
            backends.push(attach_backend(lab, node, "web", &format!("web-{}", node.name()), "1")?);
        }
        let switch = lab.switch()?;
        switch.ip_batch("link add br9 type bridge\nlink set br9 up")?;
        for round in 0..ROUNDS {
            let mut events = Vec::new();
            for step in 0..random.random_range(1..4) {
                let apart = nodes.map(|_| random.random_bool(0.3));
                for (node, is_apart) in nodes.iter().zip(apart) {
                    switch.ip(&format!(
                        "link set {} master {}",
                        node.name(),
                        if is_apart { "br9" } else { "br0" }
                    ))?;
                }
                let (node, action) = (nodes[random.random_range(0..nodes.len())], random.random_range(0..5));
                // A change may find no manager.
                match action {
                    0 => node.kill().and_then(|()| node.start())?,
                    1 => node.stop().and_then(|()| node.start())?,
                    2 => backends
                        .extend(attach_backend(lab, node, "web", &format!("web{round}-{step}"), "1").ok()),
                    3 => drop(node.ctl(&["service", "drain", &format!("web.web-{}", node.name())])),
                    _ => drop(node.ctl(&["service", "drain", "--undo", &format!("web.web-{}", node.name())])),
                }
                let pause = Duration::from_millis(random.random_range(300..14_000));
                events.push(format!("{apart:?} apart, action {action} on {}, {pause:?}", node.name()));
                sleep(pause);
            }
            nodes
                .iter()
                .try_for_each(|node| switch.ip(&format!("link set {} master br0", node.name())).map(drop))?;
            eventually("all nodes agree", TIME_TO_AGREE, || agree(&nodes))
                .with_context(|| format!("after {events:#?}"))?;
        }
        Ok(())
    });
}

fn agree(nodes: &[&Node]) -> Result<()> {
    let backends = |node: &&Node| {
        let rows: Vec<Value> = node.ctl_json(&["service", "ps", "web"])?;
        Ok(Vec::from_iter(
            rows.iter().map(|row| format!("{} {} {}", row["name"], row["state"], row["standby"])),
        ))
    };
    let all: Vec<_> = nodes.iter().map(backends).collect::<Result<_>>()?;
    ensure!(all.iter().all(|shown| *shown == all[0]), "{all:#?}");
    Ok(())
}
