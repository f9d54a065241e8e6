//! A pass that visits only the changed containers leaves nothing to do for one that visits all.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::command::output;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Node, Topology};

use super::policy;
use crate::steps::create_network;

const MAPS: [&str; 4] = ["FDB", "NEIGHBOURS", "GUARDS", "ENDPOINTS"];

/// The node's devices, hooks and entries, and the rules in these containers.
fn kernel_state(node: &Node, containers: &[&Netns]) -> Result<BTreeSet<String>> {
    let mut state = BTreeSet::from_iter(node.netns().interfaces()?);
    for pin in node.pins() {
        state.insert(pin.display().to_string());
        if let Some(map) = MAPS.iter().find(|map| pin.ends_with(map)) {
            let dump = output(Command::new("bpftool").args(["-j", "map", "dump", "pinned"]).arg(&pin))?;
            let entries: Vec<serde_json::Value> = serde_json::from_str(&dump)?;
            state.extend(entries.iter().map(|entry| format!("{map} {entry}")));
        }
    }
    ensure!(MAPS.iter().all(|map| state.iter().any(|it| it.starts_with(map))), "{state:?}");
    for netns in containers {
        let rules = netns.run(|| output(Command::new("nft").args(["--stateless", "list", "ruleset"])))?;
        ensure!(rules.contains("overlay_policy"), "{netns} is open");
        state.insert(format!("{netns} {rules} {}", netns.ip("rule")?));
    }
    Ok(state)
}

#[test]
fn an_attach_or_a_detach_leaves_nothing_for_a_whole_pass() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        node.ctl(&["network", "create", "red", "--subnet", "10.213.0.0/24"])?;
        policy(node, "create | any | --for | all | --in | all port 80")?;
        policy(node, "create | db | --for | name=db | --in | name=web port 81")?;
        let web = lab.attach(node, "blue", "web", &[])?.netns;
        let check = |step: &str, containers: &[&Netns]| {
            let before = kernel_state(node, containers)?;
            // A change of a node makes the next pass visit all containers.
            node.ctl(&["node", "update", node.name(), "--label-add", &format!("step={step}")])?;
            node.wait_ready(READY_TIMEOUT)?;
            let differences = &before ^ &kernel_state(node, containers)?;
            ensure!(differences.is_empty(), "after {step}: {differences:#?}");
            Ok(())
        };

        let app = lab.namespace("app")?;
        node.netns().ip(&format!("link add veth1 type veth peer name bridged netns {app}"))?;
        node.attach(&app, "blue", "app", &[])?;
        check("bridge", &[&web, &app])?;
        let db = lab.attach(node, "blue", "db", &[])?.netns;
        check("epoch", &[&web, &app, &db])?;
        node.attach(&app, "red", "second", &[])?;
        check("network", &[&web, &app, &db])?;
        for name in ["app", "db", "second"] {
            node.ctl(&["endpoint", "detach", name])?;
            check(name, &[&web])?;
        }
        Ok(())
    });
}
