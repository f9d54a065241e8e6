//! Tools build a cluster: nodes join by themselves, commands can be repeated, and manifests describe the rest.

use std::fs;
use std::net::TcpListener;

use anyhow::{Result, ensure};
use overlay_api::Applied;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, wait_for_ping};

const SHOP: &str = "name: shop
networks:
  front:
    subnets: [10.77.0.0/24, fd77::/64]
services:
  web:
    networks: [front]
    publish:
      - 8080:80
";

#[test]
fn tools_build_a_cluster_and_can_repeat_each_step() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        a_node_joins_by_itself(lab, n1, n2)?;
        commands_can_be_repeated(lab, n1, n2)?;
        a_manifest_is_applied(lab, n1, n2)?;
        a_node_that_has_left_stays_out(n2)
    });
}

fn a_node_joins_by_itself(lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
    let file = lab.folder().join("token");
    let settings = format!(
        "join_managers = ['{0}:9', '{0}']\njoin_token_file = {file:?}\nadvertise_addr = 'eth0'\n",
        n1.addr()
    );
    fs::write(n2.config(), settings + &fs::read_to_string(n2.config())?)?;
    n2.start()?;
    waits_for(n2, "No such file")?;
    n1.start()?;
    let init = ["cluster", "init", "-q", "--if-not-exists", "--image-labels", "warn"];
    let token = n1.ctl(&[&init[..], &["--advertise-addr", "eth0:2377"]].concat())?;
    n1.stop()?;
    fs::write(&file, format!("\u{feff}{}\r\n", token.trim()))?;
    waits_for(n2, "cannot be reached")?;
    n1.start()?;
    [n1, n2].iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))
}

fn commands_can_be_repeated(lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
    let run = |node: &Node, line: &str| {
        let output = node.ctl_output(&line.split(' ').chain(["--if-not-exists"]).collect::<Vec<_>>())?;
        anyhow::Ok((output.status.code(), String::from_utf8(output.stderr)?))
    };
    let network = "network create -d overlay --attachable -o com.docker.network.driver.mtu=1400 a";
    let service = "service create --name a --network a -p 81:80/TCP --stop-grace-period 30";
    for line in [network, service] {
        let outcome = run(n1, line)?;
        ensure!(outcome == (Some(0), String::new()), "{line}: {outcome:?}");
    }
    let join = format!("cluster join --token-file {} {}", lab.folder().join("token").display(), n1.addr());
    let foreign = format!("cluster join --token OVL1-{}-{} {}", "0".repeat(64), "0".repeat(32), n1.addr());
    for (node, line, code, says) in [
        (n1, "cluster init --advertise-addr eth0", 0, "unchanged: "),
        (n2, &join, 0, "unchanged: "),
        (n2, network, 0, "unchanged: "),
        (n1, &format!("{service}s"), 0, "unchanged: "),
        (n1, "cluster init --cert-lifetime 1h", 1, "--cert-lifetime is"),
        (n2, "cluster init", 1, "role is \"worker\""),
        (n2, &format!("{join} --advertise-addr {}", n1.addr()), 1, "--advertise-addr is"),
        (n2, &foreign, 1, "another cluster"),
        (n1, "network create a", 1, "mtu is \"1400\""),
        (n1, &format!("{service}m"), 1, "stop_grace_period is \"30s\""),
    ] {
        let outcome = run(node, line)?;
        ensure!(outcome.0 == Some(code) && outcome.1.contains(says), "{line}: {outcome:?}");
    }
    Ok(())
}

fn a_manifest_is_applied(lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
    let file = lab.folder().join("shop.yaml").display().to_string();
    let apply = |node: &Node, content: &str, flags: &[&str]| {
        fs::write(&file, content)?;
        node.ctl(&[&["apply", "-f", &file], flags].concat())
    };
    let fails = |node: &Node, content: &str, flags: &[&str], cause: &str| {
        let outcome = apply(node, content, flags).map_err(|error| format!("{error:#}"));
        ensure!(outcome.as_ref().is_err_and(|error| error.contains(cause)), "{outcome:?}");
        Ok(())
    };
    let before = n1.ctl(&["export"])?;
    ensure!(apply(n1, &before, &[])? == "network a: unchanged\nservice a: unchanged\n");
    ensure!(apply(n1, SHOP, &["--dry-run"])?.contains("service web: created\n  + networks: front\n"));
    fails(n2, SHOP, &[], "run it on a manager")?;
    let process = n2.netns().run(|| Ok(TcpListener::bind("0.0.0.0:8080")?))?;
    fails(n1, SHOP, &[], "shop.yaml: line 9: services.web.publish: TCP port 8080 is in use")?;
    drop(process);
    ensure!(n1.ctl(&["export"])? == before);

    ensure!(apply(n1, SHOP, &[])? == "network front: created\nservice web: created\n");
    ensure!(!serde_json::from_str::<Applied>(&apply(n2, SHOP, &["-o", "json"])?)?.changed);
    let (one, other) = (lab.attach(n1, "front", "one", &[])?, lab.attach(n2, "front", "other", &[])?);
    wait_for_ping(&one, &other)?;

    let smaller = SHOP.replace("    subnets", "    mtu: 1300\n    subnets");
    ensure!(apply(n1, &smaller, &[])?.starts_with("network front: changed\n  + mtu: 1300\n"));
    eventually("the endpoint has the new MTU", TIMEOUT, || {
        let link = other.netns.ip("link show eth0")?;
        ensure!(link.contains("mtu 1300"), "{link}");
        Ok(())
    })?;
    fails(n1, &SHOP.replace("10.77", "10.78"), &[], "in use by endpoint")?;
    fails(n1, "name: shop", &["--prune"], "in use by endpoint")?;
    n1.ctl(&["service", "inspect", "web"])?;
    n1.ctl(&["endpoint", "detach", "one"])?;
    n2.ctl(&["endpoint", "detach", "other"])?;
    eventually("the network is unused", TIMEOUT, || apply(n1, "name: shop", &["--prune"]))?;
    ensure!(n2.ctl(&["export"])? == before);
    Ok(())
}

fn a_node_that_has_left_stays_out(node: &Node) -> Result<()> {
    node.ctl(&["cluster", "leave"])?;
    waits_for(node, "does not join by itself")?;
    node.stop()?;
    node.start()?;
    waits_for(node, "does not join by itself")
}

fn waits_for(node: &Node, cause: &str) -> Result<()> {
    eventually(&format!("the status of {} says {cause:?}", node.name()), READY_TIMEOUT, || {
        let status = node.status()?;
        ensure!(
            status.node.is_none() && status.waiting_for.concat().contains(cause),
            "{:?}",
            status.waiting_for
        );
        Ok(())
    })
}
