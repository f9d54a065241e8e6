//! A node that has missed a change gives nothing away in silence.

use anyhow::{Result, ensure};
use overlay_api::{Diagnosis, NodeStatus, PendingState, PolicyCheck, PolicyRow};
use overlay_harness::{Lab, Node, Topology, eventually};

use super::{Container, are_closed, become_open, policy, to};
use crate::steps::{TIMEOUT, create_network, wait_for_endpoints, wait_for_node_status, wait_until_told};

/// The endpoints of all findings of a kind; `None` if there is no such finding.
fn found(node: &Node, kind: &str) -> Result<Option<Vec<String>>> {
    let diagnosis: Diagnosis = serde_json::from_slice(&node.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
    Ok(diagnosis.findings.into_iter().find(|it| it.kind == kind).map(|it| it.place.endpoints))
}

/// Each subnet has five addresses for endpoints, so blocks are single addresses, and go back to the managers at once.
#[test]
fn an_address_that_an_absent_agent_knows_is_the_last_to_be_used_again() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "blue", "--subnet=10.77.0.0/29", "--subnet=fd77::/125"])?;
        policy(n1, "create | db | --for | tag.role=db | --in | tag.role=api")?;
        let db = Container::start(lab, n2, "db", &[])?;
        let first = Container::start(lab, n1, "api1", &[])?;
        let second = Container::start(lab, n1, "api2", &[])?;
        become_open(&[to(&first.netns, db.addresses(), 80), to(&second.netns, db.addresses(), 80)].concat())?;

        n2.kill()?;
        wait_for_node_status(n1, n2, NodeStatus::Down)?;
        let warning = n1.ctl_stderr(&["policy", "create", "more", "--for=tag.role=db", "--out=none"])?;
        ensure!(warning.contains("n2 has not confirmed"), "{warning}");
        let check = n1.ctl_output(&["policy", "check", "outside", "db:80", "-o", "json"])?;
        let check: PolicyCheck = serde_json::from_slice(&check.stdout)?;
        ensure!(check.pending_nodes.iter().map(|it| it.state).eq([PendingState::Unknown]), "{check:?}");

        n1.ctl(&["endpoint", "detach", "blue/api2"])?;
        n1.ctl(&["endpoint", "detach", "blue/api1"])?;
        n1.kill()?;
        n1.start()?;
        eventually("n1 can grant blocks", 2 * TIMEOUT, || n1.ctl(&["policy", "rm", "more"]))?;
        let former = [first.addresses(), second.addresses()].concat();
        let jobs = [Container::start(lab, n1, "job1", &[])?, Container::start(lab, n1, "job2", &[])?];
        let taken = Vec::from_iter(jobs.iter().flat_map(Container::addresses));
        ensure!(!taken.iter().any(|it| former.contains(it)), "{taken:?} has some of {former:?}");
        ensure!(found(n1, "address_reused")?.is_none());

        let last = Container::start(lab, n1, "job3", &[])?;
        ensure!(last.ip4() == second.ip4(), "{} is not the oldest", last.ip4());
        let _chosen = Container::start(lab, n1, "job4", &["--ip", &first.ip4().to_string()])?;
        let reused = found(n1, "address_reused")?;
        ensure!(reused.as_ref().is_some_and(|it| *it == ["job3", "job4"]), "{reused:?}");

        n2.start()?;
        eventually("n2 has forgotten the former containers", 3 * TIMEOUT, || {
            ensure!(found(n1, "address_reused")?.is_none());
            Ok(())
        })?;
        are_closed(&to(&last.netns, db.addresses(), 80))
    });
}

#[test]
fn a_node_that_starts_without_a_manager_learns_that_it_is_behind() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2, n3])?;
        let db = Container::start(lab, n2, "db", &[])?;
        let stranger = Container::start(lab, n3, "stranger", &[])?;
        wait_for_endpoints(&[n1, n2, n3], &["blue/db", "blue/stranger"])?;
        n2.kill()?;
        n1.ctl(&["policy", "create", "db", "--for=tag.role=db", "--in=none"])?;
        eventually("n3 has the policy", TIMEOUT, || n3.ctl(&["policy", "inspect", "db"]))?;
        n1.kill()?;
        n2.start()?;

        wait_until_told(n2, "n3 has newer policies: db")?;
        let warning = n2.ctl_stderr(&["policy", "ls"])?;
        ensure!(warning.contains("this node is behind"), "{warning}");
        eventually("n3 names n2", TIMEOUT, || {
            let rows: Vec<PolicyRow> = n3.ctl_json(&["policy", "ls"])?;
            ensure!(rows[0].pending_nodes.iter().map(|it| it.state).eq([PendingState::Behind]), "{rows:?}");
            Ok(())
        })?;
        ensure!(found(n3, "policies_outdated")?.is_some());
        ensure!(!n3.status()?.waiting_for.concat().contains("behind"));
        become_open(&to(&stranger.netns, db.addresses(), 80))?;

        n1.start()?;
        n2.wait_ready(3 * TIMEOUT)?;
        eventually("no node is behind", TIMEOUT, || {
            let warning = n3.ctl_stderr(&["policy", "ls"])?;
            ensure!(warning.is_empty(), "{warning}");
            Ok(())
        })
    });
}
