//! A worker was off while its only manager was replaced by a host that it has never heard of.

use std::fs;

use anyhow::Result;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::cluster::snapshots::wait_for_first_finding;
use crate::steps::{TIMEOUT, create_network};

#[test]
fn it_finds_the_new_manager_by_its_setting() {
    Lab::run(Topology::of(3), |lab| {
        let [old, worker, new] = lab.nodes();
        replace(lab, &[old, worker], new)?;
        let setting = format!("join_managers = ['{}']\n", new.addr());
        fs::write(worker.config(), setting + &fs::read_to_string(worker.config())?)?;
        worker.start()?;
        follows(worker, new)
    });
}

#[test]
fn it_learns_of_the_new_manager_from_a_member_and_says_if_that_is_out_of_reach() {
    Lab::run(Topology::of(4), |lab| {
        let [old, worker, member, new] = lab.nodes();
        replace(lab, &[old, worker, member], new)?;
        worker.netns().ip(&format!("route add unreachable {}", new.addr()))?;
        worker.start()?;
        wait_for_first_finding(worker, "managers_replaced")?;
        worker.netns().ip(&format!("route del unreachable {}", new.addr()))?;
        follows(worker, new)
    });
}

#[test]
fn the_new_manager_calls_it() {
    Lab::run(Topology::of(3), |lab| {
        let [old, worker, new] = lab.nodes();
        replace(lab, &[old, worker], new)?;
        worker.start()?;
        follows(worker, new)
    });
}

/// Forms a cluster, stops its second node, and replaces its first one.
fn replace(lab: &Lab, members: &[&Node], new: &Node) -> Result<()> {
    let old = members[0];
    let token = lab.form_cluster_of(members)?;
    members[1].kill()?;
    new.start()?;
    new.join_cluster(&token, old)?;
    old.ctl(&["node", "promote", new.name()])?;
    eventually("the old manager is removed", 3 * TIMEOUT, || {
        new.ctl(&["node", "rm", "--force", old.name()])
    })?;
    old.kill()?;
    lab.disconnect(old)?;
    eventually("the key is rotated", 6 * TIMEOUT, || new.ctl(&["cluster", "key", "rotate"])).map(drop)
}

fn follows(worker: &Node, manager: &Node) -> Result<()> {
    worker.wait_ready(2 * READY_TIMEOUT)?;
    create_network(manager, "blue", &[], &[worker])
}
