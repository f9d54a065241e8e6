//! A denied connection is explained, and is no outage.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::Status;
use overlay_harness::{Lab, Node, Topology, eventually, fails_with};

use super::{Container, are_closed, are_open, become_open, create_service, policy, to, wait_for_connections};
use crate::steps::{TIMEOUT, create_network, expect_error};

/// What a command prints, which must have this outcome.
fn output(node: &Node, arguments: &[&str], succeeds: bool) -> Result<String> {
    let output = node.ctl_output(arguments)?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() == succeeds,
        "{arguments:?}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(text)
}

#[test]
fn check_trace_and_monitor_name_the_policy_and_the_missing_rule() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &[])?;
        let (_db, web) =
            (Container::start(lab, n2, "db1", &["--service", "db"])?, Container::start(lab, n1, "web", &[])?);
        let paths = to(&web.netns, vips, 80);
        become_open(&paths)?;
        policy(n1, "create | vault | --for | service=db | --in | tag.role=web port 81")?;
        let (denies, line) =
            ("the policy vault does not let it into service=db", "{from: tag.role=web, ports: [80]}");
        let explains = |text: &str| text.contains(denies) && text.contains(line);

        for (node, command) in [(n1, &["policy", "check"][..]), (n2, &["policy", "check"]), (n1, &["trace"])]
        {
            let text = output(node, &[command, &["web", "db:80"]].concat(), false)?;
            ensure!(
                explains(&text) && text.contains("policy update vault --in-add 'tag.role=web port 80'"),
                "{text}"
            );
            output(node, &[command, &["web", "db:81"]].concat(), true)?;
        }
        expect_error(n1, &["policy", "check", "nobody", "db:80"], &["no running container"])?;
        expect_error(n2, &["policy", "rm", "vault"], &["worker"])?;
        expect_error(
            n1,
            &["policy", "update", "vault", "--in-rm", "tag.role=web port 80"],
            &["has no rule"],
        )?;

        let log = lab.folder().join("monitor");
        let mut monitor =
            n1.overlayctl()?.arg("monitor").stdout(File::create(&log)?).stderr(Stdio::null()).spawn()?;
        let shows = |attempt: &dyn Fn() -> Result<()>, is_there: &dyn Fn(&str) -> bool| {
            eventually("the monitor explains it", TIMEOUT, || {
                attempt()?;
                let text = std::fs::read_to_string(&log)?;
                ensure!(text.lines().any(is_there), "{text}");
                Ok(())
            })
        };
        let shown = shows(&|| are_closed(&paths), &explains).and_then(|()| {
            policy(n1, "update | vault | --mode | audit")?;
            shows(&|| are_open(&paths), &|it| {
                it.contains("the policy vault would not let it") && it.contains(line)
            })
        });
        monitor.kill().and_then(|()| monitor.wait())?;
        shown?;
        policy(
            n1,
            "update | vault | --mode | enforce | --in-add | tag.role=web port 80 | --in-add | tag.role=web port 80/udp",
        )?;
        are_open(&paths)
    });
}

#[test]
fn denied_connections_are_no_outage_and_eject_no_backend() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &["--health", "tcp://:80"])?;
        let [db1, db2] = [(n1, "db1"), (n2, "db2")]
            .map(|(node, name)| Container::start(lab, node, name, &["--service", "db"]));
        let _backends = [db1?, db2?];
        let (api, intruder) =
            (Container::start(lab, n1, "api", &[])?, Container::start(lab, n1, "intruder", &[])?);
        policy(n1, "create | db | --for | service=db | --in | tag.role=api | --out | none")?;
        become_open(&to(&api.netns, vips.clone(), 80))?;
        // For longer than harm takes to become a finding.
        let target = SocketAddr::new(vips[0], 80);
        let attempt = || {
            fails_with(ErrorKind::TimedOut, TcpStream::connect_timeout(&target, Duration::from_millis(50)))
        };
        intruder.netns.run(|| (0..300).try_for_each(|_| attempt()))?;
        wait_for_connections(n1, &["tag.role=intruder service=db 80 denied"])?;
        for node in [n1, n2] {
            let Status { findings, .. } = node.status()?;
            ensure!(findings.is_empty() && !node.log().contains("ejecting"), "{findings:#?}");
        }
        output(n1, &["doctor"], true)?;
        are_open(&to(&api.netns, vips, 80))
    });
}
