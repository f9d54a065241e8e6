//! Beside an agent of 0b44f1c, each later feature works, or names the node.

use anyhow::ensure;
use overlay_api::model::Level;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Topology, binaries, eventually, release};

use crate::steps::{TIMEOUT, attach_each, create_network, expect_error};

const OF_LEVEL_5: [&str; 7] = [
    "policy learn service=web",
    "address create front 203.0.113.50 --announce bgp",
    "network create lan --multicast",
    "network update blue --multicast",
    "service create chosen --network blue --vip 10.77.0.9",
    "service update web --bandwidth-out 10mbit",
    "service update web --egress front",
];

#[test]
fn what_needs_all_nodes_names_the_older_one_and_works_after_its_upgrade() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        n2.install(release("0b44f1c")?.join("overlayd"));
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        n1.ctl(&["service", "create", "web", "--network", "blue"])?;
        let [_, on_older] = attach_each(lab, "blue", [n1, n2])?;
        for command in OF_LEVEL_5 {
            expect_error(n1, &Vec::from_iter(command.split(' ')), &["needs level 5", "n2"])?;
        }
        let wildcard =
            || lab.attach(n1, "blue", &format!("w{}", rand::random::<u16>()), &["--alias", "*.shop"]);
        let refusal = format!("{:#}", wildcard().map(drop).unwrap_err());
        ensure!(refusal.contains("needs level 5") && refusal.contains("n2"), "{refusal}");
        n1.ctl(&["network", "update", "blue", "--multicast=false"])?;
        n1.ctl(&["network", "expose", "blue"])?;
        eventually("the host reaches the older node's container", TIMEOUT, || {
            Ping::to(on_older.ip4()).all_answered(n1.netns())
        })?;
        ensure!(n1.status()?.level < Some(Level::FIFTH));

        n2.stop()?;
        n2.install(binaries::overlayd()?);
        n2.start().and_then(|()| n2.wait_ready(READY_TIMEOUT))?;
        OF_LEVEL_5.iter().try_for_each(|command| {
            eventually(command, READY_TIMEOUT, || n1.ctl(&Vec::from_iter(command.split(' ')))).map(drop)
        })?;
        wildcard().map(drop)
    });
}
