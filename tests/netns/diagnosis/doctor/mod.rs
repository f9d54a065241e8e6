//! Seeds ordinary faults one after the other. `overlayctl doctor` must name the place and the cause of each and nothing else,
//! and be quiet after the cure.

#[cfg(feature = "long")]
mod long;

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use overlay_api::{Diagnosis, Finding};
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, create_network, wait_for_ping};

/// Runs `doctor`, and returns its exit code and its result.
pub(super) fn examine(at: &Node) -> Result<(Option<i32>, Diagnosis)> {
    let output = at
        .netns()
        .run(|| at.ctl_output(&["doctor", "-o", "json", "--config", &at.config().to_string_lossy()]))?;
    ensure!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok((output.status.code(), serde_json::from_slice(&output.stdout)?))
}

/// Waits until the only finding has this kind, is on exactly these nodes, and says all of `words`.
pub(crate) fn expect_finding(at: &Node, kind: &str, nodes: &[&Node], words: &[&str]) -> Result<Finding> {
    eventually(&format!("doctor on {} finds only {kind}", at.name()), TIMEOUT * 4, || {
        let (code, Diagnosis { findings, .. }) = examine(at)?;
        let [finding] = &findings[..] else { anyhow::bail!("{findings:#?}") };
        let text = format!("{} {}", finding.summary, finding.evidence.join(" "));
        let is_there =
            finding.place.nodes.iter().map(String::as_str).eq(nodes.iter().map(|node| node.name()));
        ensure!(finding.kind == kind && is_there && words.iter().all(|it| text.contains(it)), "{finding:#?}");
        ensure!(matches!(code, Some(3 | 4)), "the exit code is {code:?}");
        Ok(finding.clone())
    })
}

pub(crate) fn expect_quiet(at: &Node) -> Result<()> {
    eventually(&format!("doctor on {} is quiet", at.name()), TIMEOUT * 4, || {
        let (code, diagnosis) = examine(at)?;
        ensure!(code == Some(0) && diagnosis.findings.is_empty(), "{code:?}: {diagnosis:#?}");
        Ok(())
    })
}

/// Waits until `status`, which asks no other node, has findings of exactly these kinds.
pub(crate) fn expect_in_status(at: &Node, kinds: &[&str]) -> Result<()> {
    eventually(&format!("status on {} has {kinds:?}", at.name()), TIMEOUT * 6, || {
        let findings = at.status()?.findings;
        ensure!(findings.iter().map(|finding| &finding.kind).eq(kinds), "{findings:#?}");
        Ok(())
    })
}

#[test]
fn faults_of_services_containers_and_agents_are_named() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let options = ["--network", "blue", "--publish", "8080:80", "--health-start-period", "0s"];
        n1.ctl(&[&["service", "create", "web"], &options[..]].concat())?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        let web = lab.attach(n2, "blue", "web1", &["--service", "web"])?;

        web.netns.ip("link set lo up")?;
        let server = EchoServer::start_on(&web.netns, "web1", (Ipv4Addr::LOCALHOST, 80).into())?;
        let finding = expect_finding(n1, "backend_wrong_address", &[n2], &["127.0.0.1", "web1"])?;
        ensure!(finding.place.service.as_deref() == Some("web") && finding.seconds.is_some(), "{finding:#?}");
        expect_in_status(n1, &["backend_wrong_address"])?;
        drop(server);
        let server = EchoServer::start(&web.netns, "web1", 3000)?;
        expect_finding(n1, "backend_wrong_port", &[n2], &["port 3000", "target 80/tcp"])?;
        drop(server);
        let _server = EchoServer::start(&web.netns, "web1", 80)?;

        n2.stop()?;
        let holder = n2.netns().run(|| overlay_harness::socket::listen((Ipv4Addr::UNSPECIFIED, 8080)))?;
        n2.start()?;
        expect_finding(n1, "port_held", &[n2], &["8080/tcp", "it is process "])?;
        drop(holder);
        let nft = |script| n2.netns().output(std::process::Command::new("nft").arg(script));
        nft("add table inet other; add chain inet other ports { type nat hook prerouting priority -100; }
            add rule inet other ports fib daddr type local meta l4proto { tcp, udp } th dport 8080 redirect to 81")?;
        expect_finding(n1, "port_held", &[n2], &["8080/tcp", "a DNAT rule in ports"])?;
        let error = n1.ctl_fails(&["service", "update", "web", "--publish-add", "8080:80/udp"])?;
        ensure!(error.contains("UDP port 8080 is in use by a DNAT rule in ports on the node n2"), "{error}");
        nft("delete table inet other")?;

        client.netns.ip("link set eth0 down")?;
        expect_finding(n2, "interface_down", &[n1], &["client"])?;
        // A worker repairs only itself.
        n2.ctl_output(&["doctor", "--repair"])?;
        web.netns.ip("route flush dev eth0")?;
        ensure!(!client.netns.ip("link show eth0")?.contains(",UP"), "a worker has repaired another node");
        eventually("a manager repairs both nodes", TIMEOUT * 4, || n1.ctl(&["doctor", "--repair"]))?;
        wait_for_ping(&client, &web)?;

        n2.kill()?;
        expect_finding(n1, "agent_away", &[n2], &["does not run"])?;
        expect_finding(n2, "agent_away", &[n2], &["does not run"])?;
        client.netns.ip("link set eth0 down")?;
        eventually("without its agent, n2 finds the fault on n1", TIMEOUT * 4, || {
            let (_, diagnosis) = examine(n2)?;
            ensure!(diagnosis.findings.iter().any(|it| it.kind == "interface_down"), "{diagnosis:#?}");
            Ok(())
        })?;
        client.netns.ip("link set eth0 up")?;
        let text = n2.ctl_output(&["doctor", "--config", &n1.config().to_string_lossy()])?.stdout;
        ensure!(
            String::from_utf8(text)?.contains("--config names no others"),
            "another agent's state was used"
        );
        n2.start()?;
        expect_quiet(n2)
    });
}
