//! Each command of `overlayctl` works with the agent of another release. These tests run the releases' real programs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::NodeStatus;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, Node, Topology, binaries, command, eventually, release};
use serde_json::json;

use crate::containers::cni::runtime::{Container, Runtime};
use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, create_network, expect_error, wait_for_node_status};

#[test]
fn the_overlayctl_of_3b8f79e_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("3b8f79e")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: false,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_98b5dfd_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("98b5dfd")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_98b5dfd() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("98b5dfd")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_0b44f1c_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("0b44f1c")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_0b44f1c() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("0b44f1c")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_173ed4e_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("173ed4e")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_173ed4e() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("173ed4e")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_9dd4d0e_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("9dd4d0e")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_9dd4d0e() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("9dd4d0e")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_7b6202d_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("7b6202d")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_7b6202d() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("7b6202d")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_ce2c40d_works_with_this_agent() -> Result<()> {
    Programs {
        ctl: release("ce2c40d")?.join("overlayctl"),
        agent: binaries::overlayd()?,
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_ce2c40d() -> Result<()> {
    Programs {
        ctl: binaries::overlayctl()?,
        agent: release("ce2c40d")?.join("overlayd"),
        since_98b5dfd: true,
    }
    .test();
    Ok(())
}

#[test]
fn the_overlayctl_of_eb28f16_works_with_this_agent() -> Result<()> {
    let ctl = release("eb28f16")?.join("overlayctl");
    Programs { ctl, agent: binaries::overlayd()?, since_98b5dfd: true }.test();
    Ok(())
}

#[test]
fn this_overlayctl_works_with_the_agent_of_eb28f16() -> Result<()> {
    let agent = release("eb28f16")?.join("overlayd");
    Programs { ctl: binaries::overlayctl()?, agent, since_98b5dfd: true }.test();
    Ok(())
}

/// Commands with options that an agent of 0b44f1c takes and ignores, each with the words for its option.
const IGNORED_BY_0B44F1C: [(&str, &str); 7] = [
    ("network create lan --multicast", "--multicast"),
    ("network create named --opt com.docker.network.container_iface_prefix=eth", "container_iface_prefix"),
    ("service create chosen --network blue --vip 10.77.0.99", "--vip"),
    ("service create slow --network blue --label overlay.bandwidth.in=1mbit", "overlay.bandwidth.in"),
    ("service update web --bandwidth-out 10mbit", "--bandwidth-out"),
    ("service update web --reset-after 1m", "--reset-after"),
    ("service update web --egress front", "--egress"),
];

/// Commands that it refuses by itself.
const REFUSED_BY_0B44F1C: [(&str, &str); 5] = [
    ("address create front 203.0.113.9 --announce bgp", "floating IPs"),
    ("network update blue --multicast", "network update"),
    ("network expose blue", "network expose"),
    ("cluster update --image-labels use", "--image-labels"),
    ("policy learn project=shop", "policies"),
];

#[test]
fn what_the_agent_of_0b44f1c_does_not_know_is_refused_until_it_is_upgraded() -> Result<()> {
    let [of_0b44f1c, of_173ed4e] = [release("0b44f1c")?, release("173ed4e")?].map(|it| it.join("overlayd"));
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        n1.install(of_0b44f1c.clone());
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        n1.ctl(&words("service create web --network blue"))?;
        let before = n1.ctl(&["export"])?;
        let refuses = |line: &str, option: &str| {
            expect_error(n1, &words(line), &[option, "0.1.0+0b44f1c", "needs 0.2.0", "upgrade Overlay on n1"])
        };

        for (line, option) in REFUSED_BY_0B44F1C.into_iter().chain(IGNORED_BY_0B44F1C) {
            refuses(line, option)?;
        }
        let netns = lab.namespace("web1")?;
        let attach = format!("endpoint attach --netns {} --network blue --name web1", netns.name());
        refuses(&format!("{attach} --alias *.app.test"), "--alias")?;
        refuses(&format!("{attach} --label overlay.bandwidth.out=1mbit"), "overlay.bandwidth.out")?;
        let file = lab.folder().join("manifest.yaml");
        let apply = format!("apply -f {}", file.display());
        for (setting, option) in [("vip: 10.77.0.99", "vip"), ("labels: [overlay.egress=nowhere]", "egress")]
        {
            std::fs::write(&file, format!("services: {{web: {{networks: [blue], {setting}}}}}"))?;
            refuses(&apply, option)?;
        }
        let runtime = Runtime::new(lab, n1, "1.0.0", &json!({"network": "blue", "egressRate": 1_000_000}))?;
        let error =
            runtime.add(&Container::new(lab, "limited")?).err().context("the plugin has succeeded")?;
        ensure!(format!("{error:#}").contains("needs 0.2.0"), "{error:#}");
        ensure!(n1.ctl(&["export"])? == before && n1.ctl(&words("endpoint ls -q"))?.is_empty());

        std::fs::write(&file, &before)?;
        for line in
            [&apply, &attach, "service update web --vip auto --egress none", "policy ls", "service stats"]
        {
            n1.ctl(&words(line))?;
        }

        n1.stop()?;
        n1.install(of_173ed4e.clone());
        n1.start()?;
        n1.wait_ready(READY_TIMEOUT)?;
        for (line, _) in REFUSED_BY_0B44F1C.into_iter().chain(IGNORED_BY_0B44F1C) {
            eventually(line, READY_TIMEOUT, || n1.ctl(&words(line)))?;
        }
        ensure!(inspect_service(n1, "chosen")?.service.vips[0].address.to_string() == "10.77.0.99");
        Ok(())
    });
    Ok(())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

struct Programs {
    ctl: PathBuf,
    agent: PathBuf,
    /// Whether `ctl` has what 98b5dfd added.
    since_98b5dfd: bool,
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
            ("service update web --publish-add 5353:53/udp --affinity client-ip:5 --stop-grace-period 1s", "web"),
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
        self.additions_of_98b5dfd(lab, n1)?;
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

    fn additions_of_98b5dfd(&self, lab: &Lab, node: &Node) -> Result<()> {
        let create = format!(
            "service create db --network blue -p {}:5432:5432 --stop-grace-period 1s -o json",
            node.addr()
        );
        if self.since_98b5dfd {
            self.expect(node, &[(&create, &format!(r#""address": "{}""#, node.addr()))])?;
        } else {
            node.ctl(&words(&create))?;
        }
        let client = lab.attach(node, "blue", "db1", &["--service", "db"])?;
        let vip = SocketAddr::new(inspect_service(node, "web")?.service.vips[0].address, 80);
        eventually("the service answers", TIMEOUT, || {
            client.netns.run(|| Conversation::open(Protocol::Tcp, vip, TIMEOUT)?.ask(b"hello"))
        })?;
        if !self.since_98b5dfd {
            return self.expect(
                node,
                &[
                    ("flow ls --protocol icmp -o json", "[]"),
                    ("flow ls --service web", "vip-return"),
                    ("service ls", "5432"),
                    ("service ps db", "Draining"),
                    ("endpoint detach db1", "db1"),
                ],
            );
        }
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
