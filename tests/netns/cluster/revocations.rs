//! What an operator has ended stays ended: join tokens after a recovery or a manager's leave, and access that was restricted.

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, create_network, expect_error};

fn run(node: &Node, line: &str) -> Result<String> {
    Ok(node.ctl(&Vec::from_iter(line.split(' ')))?.trim().to_owned())
}

fn token(manager: &Node, role: &str) -> Result<String> {
    eventually("the manager tells a token", 3 * TIMEOUT, || {
        run(manager, &format!("cluster join-token -q {role}"))
    })
}

fn expect_refused(node: &Node, token: &str, manager: &Node) -> Result<()> {
    let join = ["cluster", "join", "--token", token, &manager.addr().to_string()];
    expect_error(node, &join, &["does not accept the token"])
}

fn lose_state_and_restore(manager: &Node, backup: &str) -> Result<String> {
    run(manager, "cluster leave --force")?;
    run(manager, &format!("cluster restore {backup} --advertise-addr {}", manager.addr()))
}

#[test]
fn no_recovery_brings_a_join_token_back() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let of_workers = lab.form_cluster_of(&[n1])?;
        let of_managers = token(n1, "manager")?;
        let backup = lab.folder().join("backup.json").display().to_string();
        run(n1, &format!("cluster backup {backup}"))?;
        run(n1, "cluster join-token --rotate manager")?;
        let said = lose_state_and_restore(n1, &backup)?;
        let restored = token(n1, "manager")?;
        n2.start()?;
        expect_refused(n2, &of_managers, n1)?;
        expect_refused(n2, &of_workers, n1)?;
        ensure!(said.contains("Both join tokens are new"), "{said}");

        let printed = run(n1, "cluster init --force-new-cluster -q")?;
        expect_refused(n2, &restored, n1)?;
        n2.join_cluster(&printed, n1)
    });
}

#[test]
fn a_former_manager_knows_no_token_that_makes_a_manager() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_managers_of(&[n1, n2])?;
        n3.start()?;
        let (of_managers, of_workers) = (token(n1, "manager")?, token(n1, "worker")?);
        eventually("n2 is a worker", 3 * TIMEOUT, || run(n2, "node demote self"))?;
        expect_refused(n3, &of_managers, n1)?;
        ensure!(token(n1, "worker")? == of_workers);

        let of_managers = token(n1, "manager")?;
        ensure!(token(n1, "manager")? == of_managers);
        n3.join_cluster(&of_managers, n1)?;
        n3.wait_ready(READY_TIMEOUT)?;
        let said = n1.ctl_stderr(&["node", "rm", "--force", "n3"])?;
        ensure!(said.contains("both join tokens are new"), "{said}");
        run(n3, "cluster leave --force")?;
        expect_refused(n3, &of_managers, n1)?;
        expect_refused(n3, &of_workers, n1)?;
        n3.join_cluster(&token(n1, "worker")?, n1)
    });
}

#[test]
fn restrictions_that_only_a_late_node_has_hold_again() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [manager, late] = lab.nodes();
        lab.form_cluster()?;
        create_network(manager, "blue", &[], &nodes)?;
        run(manager, "service create web --network blue --publish 8080:80")?;
        run(manager, "service create api --network blue --publish 8081:80 --allow-from 192.0.2.9")?;
        let backup = lab.folder().join("backup.json").display().to_string();
        run(manager, &format!("cluster backup {backup}"))?;
        run(manager, "service update web --allow-from 192.0.2.7")?;
        run(manager, "service update api --allow-from any")?;
        run(manager, "policy create db --for service=db --in service=api")?;
        run(manager, "ban add 203.0.113.66")?;
        create_network(manager, "last", &["--allow-overlap"], &nodes)?;

        late.stop()?;
        lose_state_and_restore(manager, &backup)?;
        ensure!(!run(manager, "service inspect web")?.contains("192.0.2.7"));
        late.start()?;
        eventually("the manager has them", 4 * TIMEOUT, || {
            for (line, text) in [
                ("service inspect web", "192.0.2.7"),
                ("policy inspect db", "service=api"),
                ("ban ls", "203.0.113.66"),
                ("service inspect api", "192.0.2.9"),
            ] {
                ensure!(run(manager, line)?.contains(text), "{line} lacks {text}");
            }
            let unrecovered = manager.status()?.unrecovered;
            ensure!(unrecovered.is_empty(), "{unrecovered:?}");
            Ok(())
        })
    });
}

#[test]
fn what_is_removed_after_a_recovery_does_not_return_with_a_late_node() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [manager, first, second] = lab.nodes();
        lab.form_cluster()?;
        create_network(manager, "blue", &[], &nodes)?;
        run(manager, "service create web --network blue --publish 8080:80")?;
        run(manager, "service create api --network blue --publish 8081:80")?;
        eventually("the node has the service", TIMEOUT, || run(second, "service inspect api"))?;
        let _backend = lab.attach(second, "blue", "backend", &["--service", "api"])?;
        let backup = lab.folder().join("backup.json").display().to_string();
        run(manager, &format!("cluster backup {backup}"))?;
        run(manager, "service update web --allow-from 192.0.2.7")?;
        run(manager, "ban add 203.0.113.66")?;
        create_network(manager, "last", &["--allow-overlap"], &nodes)?;
        let restrictions = || {
            let is_private = run(manager, "service inspect web")?.contains("192.0.2.7");
            anyhow::Ok([is_private, run(manager, "ban ls")?.contains("203.0.113.66")])
        };
        let wait_for_missing = |count| {
            eventually("the manager has called the node", 4 * TIMEOUT, || {
                let unrecovered = manager.status()?.unrecovered;
                ensure!(unrecovered.len() == count, "{unrecovered:?}");
                Ok(())
            })
        };

        first.stop()?;
        second.stop()?;
        lose_state_and_restore(manager, &backup)?;
        first.start()?;
        wait_for_missing(1)?;
        ensure!(restrictions()? == [true, true]);
        for line in ["service update web --allow-from any", "ban rm 203.0.113.66", "service rm api"] {
            run(manager, line)?;
        }
        second.start()?;
        wait_for_missing(0)?;
        ensure!(restrictions()? == [false, false]);
        for node in [manager, second] {
            let services = run(node, "service ls")?;
            ensure!(!services.contains("8081"), "on {}: {services}", node.name());
        }
        Ok(())
    });
}
