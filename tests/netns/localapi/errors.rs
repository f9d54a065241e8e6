//! Error messages of `overlayctl` and of the agent name the cause and say what to do.

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology};

use crate::steps::{ListeningProcess, SUBNETS, create_network, expect_error};

#[test]
fn error_messages_name_the_cause_and_give_a_hint() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        n1.start()?;
        expect_no_cluster_error(n1)?;

        n1.netns().ip("route add default via 198.51.100.254")?;
        let public = ["cluster", "init", "--advertise-addr", "203.0.113.1"];
        expect_error(n1, &public, &["203.0.113.1 is on no interface", "--listen-addr 198.51.100.1"])?;
        n1.init_cluster()?;
        n1.wait_ready(overlay_harness::lab::READY_TIMEOUT)?;
        let again = ["cluster", "init", "--advertise-addr", &n1.addr().to_string()];
        expect_error(n1, &again, &["already in a cluster", "n1", "overlayctl status", "join-token worker"])?;
        ensure!(
            !n1.ctl_fails(&again)?.contains("cleanup"),
            "the hint suggests a cleanup, which would remove the node's state"
        );
        create_network(n1, "blue", &[], &[n1])?;
        expect_error(n1, &["network", "create", "blue"], &["blue"])?;
        expect_error(n1, &["network", "create", "green", "--subnet", SUBNETS[0]], &[SUBNETS[0], "blue"])?;
        expect_error(
            n1,
            &["network", "create", "green", "--subnet", "10.77.0.128/25"],
            &["10.77.0.128/25", "blue"],
        )?;
        expect_error(
            n1,
            &["network", "create", "green", "--subnet", "198.51.100.0/25"],
            &["198.51.100.0/2"],
        )?;
        expect_error(n1, &["network", "inspect", "gren"], &["gren"])?;

        let web = lab.attach(n1, "blue", "web", &[])?;
        let attach = |netns: &str, network: &str, name: &str, flags: &[&str], words: &[&str]| {
            let base = ["endpoint", "attach", "--netns", netns, "--network", network, "--name", name];
            expect_error(n1, &[&base[..], flags].concat(), words)
        };
        attach(web.netns.name(), "blue", "web2", &[], &["blue"])?;
        let other = lab.namespace("other")?;
        attach(other.name(), "blue", "web", &[], &["web"])?;
        attach(other.name(), "gren", "other", &[], &["gren"])?;
        attach("no-such-namespace", "blue", "other", &[], &["no-such-namespace"])?;
        attach(other.name(), "blue", "other", &["--ip", &web.ip4().to_string()], &[&web.ip4().to_string()])?;
        attach(other.name(), "blue", "other", &["--ip", "10.78.0.5"], &["10.78.0.5"])?;
        ensure!(
            other.interfaces()? == ["lo"],
            "the namespace still has interfaces of a refused attach: {:?}",
            other.interfaces()?
        );
        expect_error(n1, &["network", "rm", "blue"], &["blue", "web"])?;
        expect_error(n1, &["endpoint", "detach", "blue/wib"], &["wib"])
    });
}

#[test]
fn the_agent_names_the_process_that_uses_its_port() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        for (socket, port) in [("UDP4-RECV:4789", "4789"), ("TCP4-LISTEN:7946", "7946")] {
            let holder = ListeningProcess::start(n1.netns(), socket)?;
            expect_start_error(n1, &[port, &holder.to_string()])?;
        }
        n1.start()
    });
}

/// The status of a node without a cluster must say what it waits for, and a command that needs a cluster must fail.
fn expect_no_cluster_error(node: &Node) -> Result<()> {
    let status = node.status()?;
    ensure!(status.node.is_none() && !status.ready && !status.waiting_for.is_empty(), "{status:?}");
    expect_error(node, &["network", "create", "blue"], &["cluster"])
}

/// The agent must not start, and its error message must contain these words and a hint.
fn expect_start_error(node: &Node, words: &[&str]) -> Result<()> {
    let (succeeded, output) = node.run_agent(&[])?;
    ensure!(!succeeded, "the agent started: {output}");
    for word in [&["error: ", "hint: "], words].concat() {
        ensure!(output.contains(word), "the agent does not print {word:?} but:\n{output}");
    }
    Ok(())
}
