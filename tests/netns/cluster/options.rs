//! The options of the whole cluster, each with the example of its row in the table.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::{ClusterOption, ClusterOptions, Level};
use overlay_harness::{Lab, Node, Topology, command};

use crate::steps::{TIMEOUT, expect_error};

#[test]
fn each_option_is_given_to_init_survives_a_restart_and_is_reset() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        node.start()?;
        let addr = node.addr().to_string();
        node.ctl(&["cluster", "init", "--advertise-addr", &addr])?;
        ensure!(changed_options(node)? == ClusterOptions::of_new_cluster());
        node.ctl(&["cluster", "leave", "--force"])?;

        let defaults = ClusterOptions::default().with_defaults();
        for (option, default) in defaults.given() {
            let ClusterOption { key, example, shown_as: (_, words), .. } = *option;
            let flag = format!("--{}", option.flag);
            let others = defaults.given().filter(|(other, _)| other.key != key);
            let others: Vec<_> =
                others.map(|(other, default)| format!("--{}={default}", other.flag)).collect();
            let init = |value| {
                let own = ["cluster", "init", "--if-not-exists", "--advertise-addr", &addr, &flag, value];
                Vec::from_iter(own.into_iter().chain(others.iter().map(String::as_str)))
            };

            node.ctl(&init(example))?;
            node.stop()?;
            node.start()?;
            node.wait_ready(TIMEOUT)?;
            ensure!(node.status()?.level == Some(Level::SUPPORTED));
            ensure!(Ok(changed_options(node)?) == ClusterOptions::parse(key, example));
            let status = node.ctl(&["status"])?;
            ensure!(status.contains(&format!("{words}: {example}")), "{status}");
            node.ctl(&init(example))?;
            expect_error(node, &init(&default), &[&flag, example, "overlayctl cluster update"])?;

            node.ctl(&["cluster", "update", &flag, &default])?;
            ensure!(changed_options(node)?.is_empty());
            node.ctl(&["cluster", "leave", "--force"])?;
        }
        Ok(())
    });
}

fn changed_options(node: &Node) -> Result<ClusterOptions> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--unix-socket"]).arg(node.socket());
    Ok(serde_json::from_str(&command::output(curl.arg("http://localhost/v1/cluster/options"))?)?)
}
