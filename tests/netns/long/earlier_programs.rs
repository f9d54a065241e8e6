//! Each command of `overlayctl` works with the agent of the other release: this one, and the last one.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::NodeStatus;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::{
    EchoServer, LAST_RELEASE, Lab, Node, Topology, binaries, command, eventually, release,
};

use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, expect_error, wait_for_node_status};

#[test]
fn the_overlayctl_of_the_last_release_works_with_this_agent() -> Result<()> {
    Programs { ctl: release(LAST_RELEASE)?.join("overlayctl"), agent: binaries::overlayd()? }.test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_the_last_release() -> Result<()> {
    Programs { ctl: binaries::overlayctl()?, agent: release(LAST_RELEASE)?.join("overlayd") }.test();
    Ok(())
}

#[test]
fn the_agent_of_the_last_release_is_examined_and_refuses_what_it_does_not_know() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        node.install(release(LAST_RELEASE)?.join("overlayd"));
        lab.form_cluster()?;
        eventually("doctor is quiet", 3 * TIMEOUT, || node.ctl(&["doctor"]))?;
        expect_error(node, &["cluster", "update", "--clear-text", "any"], &["clear_text", "node upgrade"])
    });
}

struct Programs {
    ctl: PathBuf,
    agent: PathBuf,
}

impl Programs {
    fn test(&self) {
        Lab::run(Topology::of(2), |lab| {
            let [n1, n2] = lab.nodes();
            for node in [n1, n2] {
                node.install(self.agent.clone());
                node.start()?;
            }
            self.cluster(n1, n2)?;
            self.application(lab, n1, n2)?;
            self.recovery(lab, n1, n2)
        });
    }

    fn cluster(&self, n1: &Node, n2: &Node) -> Result<()> {
        self.expect(
            n1,
            &[("status", "n1"), (&format!("cluster init --advertise-addr {}", n1.addr()), "--token")],
        )?;
        let token = self.run(n1, "cluster join-token --rotate -q worker")?;
        self.expect(n2, &[(&format!("cluster join --token {} {}", token.trim(), n1.addr()), "worker")])?;
        self.expect(n2, &[("status --wait -o json", r#""ready": true"#)])?;
        self.expect(
            n1,
            &[
                ("status --wait", "n1"),
                ("node ls", "Leader"),
                ("node update n2 --label-add rack=b4 --availability active --wait", "n2"),
                ("node inspect n2", r#""rack": "b4""#),
            ],
        )
    }

    fn application(&self, lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
        let netns = lab.namespace("web1")?;
        let _server = EchoServer::start(&netns, "web1", 80)?;
        self.expect(n1, &[
            ("network create red --internal --allow-overlap -o json", r#""internal": true"#),
            ("network create blue --subnet fd77::/64 --subnet 10.77.0.0/24 --opt mtu=1300 -o json", r#""mtu": 1300"#),
            ("service create web --network blue -p 8080:80 --source-ip snat -o json", r#""source_ip": "snat""#),
            ("service update web --bandwidth-in 1gbit --bandwidth-out none --publish-add 5353:53/udp --affinity client-ip:5 --stop-grace-period 1s", "web"),
        ])?;
        n1.ctl(&["service", "update", "web", "--unavailable", "serve-anyway"])?;
        let attach = format!(
            "endpoint attach --netns {} --network blue --name web1 --service web -o json",
            netns.name()
        );
        self.expect(n2, &[("network ls", "blue"), (&attach, "web1"), ("endpoint inspect web1", "eth0")])?;
        for node in [n1, n2] {
            eventually("the backend is healthy", TIMEOUT, || self.expect(node, &[("service ls", "1/1")]))?;
            self.expect(
                node,
                &[
                    ("network inspect blue", r#""effective_mtu": 1300"#),
                    ("endpoint ls --network blue", "web1"),
                    ("service inspect web", r#""affinity": "client-ip:5""#),
                    ("service ps web", "Active"),
                    ("service stats web", "web1"),
                    ("flow ls --protocol udp -o json", "[]"),
                    ("status -o json", r#""endpoints_total": 1"#),
                ],
            )?;
        }
        self.backends(lab, n1)?;
        self.run(n1, "flow flush --all")?.trim().parse::<usize>()?;
        self.expect(n1, &[("service drain web.web1 --wait", "web1"), ("service ps web", "Drain")])?;
        self.expect(n2, &[("endpoint detach web1", "web1")])?;
        self.expect(
            n1,
            &[
                ("service update web --publish-rm 5353/udp", "web"),
                ("service rm web", "web"),
                ("network rm red", "red"),
            ],
        )
    }

    fn backends(&self, lab: &Lab, node: &Node) -> Result<()> {
        let create = format!(
            "service create db --network blue -p {}:5432:5432 --stop-grace-period 1s -o json",
            node.addr()
        );
        self.expect(node, &[(&create, &format!(r#""address": "{}""#, node.addr()))])?;
        let client = lab.attach(node, "blue", "db1", &["--service", "db"])?;
        let vip = SocketAddr::new(inspect_service(node, "web")?.service.vips[0].address, 80);
        eventually("the service answers", TIMEOUT, || {
            client.netns.run(|| Conversation::open(Protocol::Tcp, vip, TIMEOUT)?.ask(b"hello"))
        })?;
        self.expect(
            node,
            &[
                ("flow ls --service web", "vip-reply"),
                ("service inspect web", r#""unavailable": "serve-anyway""#),
                ("service inspect web", r#""address": null"#),
                ("service ps db -o json", r#""state": "starting""#),
                ("endpoint detach db1 --drain", "db1"),
            ],
        )
    }

    fn recovery(&self, lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
        let backup = lab.folder().join("backup.json").display().to_string();
        for line in ["cluster key rotate", "cluster ca rotate", &format!("cluster backup {backup}")] {
            self.run(n1, line)?;
        }
        self.expect(n1, &[("node promote n2", "n2"), ("node demote n2", "n2")])?;
        n2.kill()?;
        wait_for_node_status(n1, n2, NodeStatus::Down)?;
        self.expect(
            n1,
            &[
                ("node ls", "Down"),
                ("node rm n2", "n2"),
                ("cluster leave --force", "left"),
                (&format!("cluster restore {backup} --advertise-addr {}", n1.addr()), "--token"),
                ("network ls", "blue"),
            ],
        )
    }

    /// Runs each command line, and looks for its words in the output.
    fn expect(&self, node: &Node, lines: &[(&str, &str)]) -> Result<()> {
        for (line, words) in lines {
            let output = self.run(node, line)?;
            ensure!(output.contains(words), "`{line}` on {} lacks {words}: {output}", node.name());
        }
        Ok(())
    }

    fn run(&self, node: &Node, line: &str) -> Result<String> {
        command::output(Command::new(&self.ctl).env("OVERLAY_SOCKET", node.socket()).args(line.split(' ')))
    }
}
