//! A worker that returns is the worker that left, and one that stays out serves nobody.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::model::{Availability, Protocol, Service};
use overlay_harness::client::is_closed;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology, eventually, release};

use crate::cluster::dead_workers::{
    create_inner, expect_kept_out, init_cluster, join_as_ephemeral, wait_for_log, wait_for_members,
};
use crate::services::mesh::{attach_backend, create_service};
use crate::steps::{TIMEOUT, create_network, wait_until_told};

const FLOATING_IP: &str = "203.0.113.7";

/// Whether a node has the route that BIRD would announce.
fn announces(node: &Node) -> Result<bool> {
    let routes = node.netns().ip("route show table all")?;
    Ok(routes.lines().any(|route| route.contains(FLOATING_IP) && route.contains("table 2853")))
}

fn wait_until_it_announces(node: &Node) -> Result<()> {
    eventually(&format!("{} announces the address", node.name()), 3 * TIMEOUT, || {
        ensure!(announces(node)?);
        Ok(())
    })
}

/// Lets the workers `n2` and `n3` expire, calls `meanwhile`, and lets them return. Users have said all that they can of `n2`.
fn expire_and_return(lab: &Lab, token: &str, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let [n1, n2, plain] = &lab.all_nodes()[..3] else { unreachable!() };
    for worker in [n2, plain] {
        worker.start()?;
        join_as_ephemeral(worker, token, n1)?;
    }
    create_network(n1, "blue", &[], &[n1, n2])?;
    create_inner(n1)?;
    create_service(n1, "web", 8080)?;
    let _backend = attach_backend(lab, n2, "web", "a", "1")?;
    eventually("the backend is drained", TIMEOUT, || n1.ctl(&["service", "drain", "web.a"]))?;
    let footprint = r#"overlay.compose.shop={"services":["web"],"recorded":true}"#;
    n1.ctl(&["node", "update", "n2", "--label-add", footprint])?;
    lab.disconnect(n2)?;
    lab.disconnect(plain)?;
    n1.ctl(&["node", "update", "n2", "--label-add", "zone=dmz", "--availability", "pause"])?;
    let names = Vec::from_iter(lab.all_nodes().iter().map(Node::name));
    wait_for_members(n1, &[&names[..1], &names[3..]].concat())?;

    meanwhile()?;
    n1.ctl(&[
        "node",
        "update",
        "n1",
        "--label-add",
        r#"overlay.project.shop={"serial":9,"histories":{"3":"b"}}"#,
    ])?;
    lab.reconnect(n2)?;
    lab.reconnect(plain)?;
    wait_for_members(n1, &names)?;
    [n2, plain].into_iter().try_for_each(|worker| worker.wait_ready(6 * TIMEOUT))?;
    ensure!(n1.node_rows()?[1].availability == Availability::Pause);
    ensure!(n1.ctl_json::<Vec<Service>>(&["service", "ls"])?[0].drained.len() == 1);
    let labels = n1.ctl(&["node", "inspect", "n2", "-o", "json"])?;
    ensure!(
        ["overlay.compose.shop", "overlay.current.shop.web"].iter().all(|it| labels.contains(it)),
        "{labels}"
    );
    n1.ctl(&["node", "update", "n2", "--availability", "active", "--wait"])?;
    expect_kept_out(lab, n2, "--label-rm zone")?;
    lab.attach(plain, "inner", "admitted", &[]).map(drop)
}

#[test]
fn a_worker_returns_with_all_that_was_said_of_it_also_after_a_restart_of_the_manager() {
    Lab::run(Topology::of(3), |lab| {
        let n1 = &lab.all_nodes()[0];
        expire_and_return(lab, &init_cluster(n1)?, || {
            n1.kill()?;
            n1.start()?;
            n1.wait_ready(TIMEOUT)
        })
    });
}

#[test]
fn a_worker_that_has_missed_the_new_level_returns_once_it_is_upgraded() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], former) = (lab.nodes(), release(overlay_harness::LAST_RELEASE)?.join("overlayd"));
        lab.all_nodes().iter().for_each(|node| node.install(former.clone()));
        let upgrade = |node: &Node| {
            node.stop()?;
            node.install(overlay_harness::binaries::overlayd()?);
            node.start()
        };
        let token = init_cluster(n1)?;
        n2.start()?;
        join_as_ephemeral(n2, &token, n1)?;
        upgrade(n1)?;
        lab.disconnect(n2)?;
        wait_for_members(n1, &["n1"])?;
        n1.ctl(&["cluster", "update", "--level", "8"])?;
        lab.reconnect(n2)?;
        wait_for_log(n2, "the cluster has level 8", 1)?;
        upgrade(n2)?;
        wait_for_members(n1, &["n1", "n2"])?;
        n2.wait_ready(6 * TIMEOUT)
    });
}

#[test]
fn a_worker_that_is_locked_out_neither_announces_nor_serves_until_it_is_a_member_again() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        let file = lab.folder().join("token");
        let settings = format!("join_token_file = {file:?}\n") + &std::fs::read_to_string(n2.config())?;
        std::fs::write(n2.config(), settings)?;
        let token = init_cluster(n1)?;
        n2.start()?;
        join_as_ephemeral(n2, &token, n1)?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", 8080)?;
        let _backend = attach_backend(lab, n2, "web", "a", "1")?;
        n1.ctl(&["address", "create", "front", FLOATING_IP, "--announce", "bgp"])?;
        let is_open = || {
            let target = SocketAddr::new(n2.addr(), 8080);
            anyhow::Ok(announces(n2)? || !is_closed(external.client(), Protocol::Tcp, target)?)
        };
        let wait_until_it_serves = || {
            wait_until_it_announces(n2)?;
            eventually("the worker serves", TIMEOUT, || {
                ensure!(!is_closed(external.client(), Protocol::Tcp, SocketAddr::new(n2.addr(), 8080))?);
                Ok(())
            })
        };
        wait_until_it_serves()?;

        lab.disconnect(n2)?;
        wait_for_members(n1, &["n1"])?;
        let token = n1.ctl(&["cluster", "join-token", "--rotate", "-q", "worker"])?;
        lab.reconnect(n2)?;
        wait_for_log(n2, "join token has changed", 1)?;
        eventually("the worker is closed", TIMEOUT, || {
            ensure!(!is_open()?);
            Ok(())
        })?;

        n1.stop()?;
        n2.kill()?;
        n2.start()?;
        wait_until_told(n2, "manager")?;
        stays("the worker is closed without a manager", || Ok(!is_open()?))?;
        n1.start()?;
        std::fs::write(&file, token)?;
        wait_for_members(n1, &["n1", "n2"])?;
        wait_until_it_serves()
    });
}

#[test]
fn a_worker_keeps_its_egress_ip_while_the_agent_of_the_only_manager_is_away() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _external = ExternalNetwork::of(lab)?;
        let token = init_cluster(n1)?;
        n2.start()?;
        join_as_ephemeral(n2, &token, n1)?;
        create_network(n1, "blue", &[], &nodes)?;
        n1.ctl(&[
            "address",
            "create",
            "front",
            FLOATING_IP,
            "--announce=bgp",
            "--constraint=node.role==worker",
        ])?;
        n1.ctl(&["service", "create", "web", "--network=blue", "--egress=front"])?;
        wait_until_it_announces(n2)?;
        eventually("the worker has claimed the address", 2 * TIMEOUT, || {
            ensure!(n1.ctl_json::<Vec<overlay_api::FloatingRow>>(&["address", "ls"])?[0].reason.is_some());
            Ok(())
        })?;
        for end in [Node::stop, Node::kill] {
            end(n1)?;
            stays("the worker announces without the manager", || announces(n2))?;
            n1.start()?;
            stays("the worker announces while the manager starts", || announces(n2))?;
        }
        Ok(())
    });
}

/// Checks that a condition holds for longer than gossip needs to miss an agent.
fn stays(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        ensure!(holds()?, "after {:?}, it is no longer true that {what}", start.elapsed());
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
