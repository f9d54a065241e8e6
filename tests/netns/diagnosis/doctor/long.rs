//! The faults that take seconds to show.

use std::fs;
use std::io::Write as _;
use std::net::UdpSocket;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MsFlags, mount};
use overlay_api::Severity;
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{Lab, Node, Topology, command, eventually, firewall};

use super::{examine, expect_finding, expect_in_status, expect_quiet};
use crate::cluster::long_fake_clock::FakeClock;
use crate::datapath::handover::set_max_flows;
use crate::hints::{command_in, follow};
use crate::services::commands::inspect_service;
use crate::services::full_table::{connect, listen};
use crate::services::mesh::{
    attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::{TIMEOUT, create_network, wait_for_log};

/// Makes the switch drop the packets from each first node to the second one that match `selector`.
fn block(lab: &Lab, pairs: &[(&Node, &Node)], selector: &str) -> Result<()> {
    let chain = |(from, to): &(&Node, &Node)| {
        let (name, addr) = (from.name(), to.addr());
        let hook = format!("type filter hook ingress device {name:?} priority 0");
        format!("chain from_{name}_to_{} {{\n{hook}\nip daddr {addr} {selector} drop\n}}\n", to.name())
    };
    let rules = format!("table netdev block {{\n{}}}", pairs.iter().map(chain).collect::<String>());
    lab.switch()?.output(Command::new("nft").arg(rules)).map(drop)
}

fn unblock(lab: &Lab) -> Result<()> {
    lab.switch()?.output(Command::new("nft").arg("flush ruleset")).map(drop)
}

#[test]
fn faults_between_nodes_are_named() {
    const GOSSIP: &str = "meta l4proto { tcp, udp } th dport 7946";
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        expect_quiet(n1)?;
        let (at_n3, workers) = ([(n1, n3), (n2, n3), (n3, n1), (n3, n2)], [(n2, n3), (n3, n2)]);
        let seed = |pairs: &[_], selector, kind, nodes: &[&Node], words| {
            block(lab, pairs, selector)?;
            expect_finding(n1, kind, nodes, &[words])?;
            expect_finding(n2, kind, nodes, &[words])?;
            unblock(lab)?;
            expect_quiet(n1)
        };
        seed(&at_n3, "udp dport 4789", "data_port_blocked", &[n3], "UDP 4789 is blocked at n3")?;
        seed(&[(n2, n3)], "udp dport 4789", "data_port_blocked", &[n2, n3], "blocked from n2 to n3")?;
        seed(&at_n3[..2], "numgen random mod 10 0", "packet_loss", &[n3], "% of the echoes")?;
        seed(&at_n3[..2], GOSSIP, "gossip_port_blocked", &[n3], "7946 is blocked at n3")?;
        seed(&workers, GOSSIP, "gossip_port_blocked", &[n2, n3], "between n2 and n3")?;
        seed(&workers, "udp dport 7946", "gossip_port_blocked", &[n2, n3], "no answer on UDP 7946")?;
        seed(&[(n2, n1), (n3, n1)], "tcp dport 2377", "api_port_blocked", &[n1], "2377")?;
        seed(&workers, "ip length > 1400", "small_mtu", &[n2, n3], "1400 bytes")?;

        n3.netns().ip("link set eth0 mtu 1400")?;
        follow(n3, &expect_finding(n1, "small_mtu", &[n3], &["MTU of 1400"])?.hint)?;
        expect_quiet(n1)?;

        // The nodes find it by themselves, too.
        block(lab, &at_n3[..2], "numgen random mod 4 0")?;
        expect_in_status(n1, &["packet_loss"])?;
        unblock(lab)?;
        expect_in_status(n1, &[])?;

        lab.disconnect(n3)?;
        expect_finding(n1, "node_down", &[n3], &[])?;
        expect_finding(n3, "node_cut_off", &[n3], &[])?;
        lab.reconnect(n3)?;
        expect_quiet(n3)?;

        lab.disconnect(n3)?;
        let hint = expect_finding(n1, "node_down", &[n3], &[])?.hint;
        eventually("the node can be removed as doctor says", TIMEOUT * 4, || follow(n1, &hint))?;
        expect_quiet(n1)
    });
}

#[test]
fn faults_of_hosts_are_named() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        for node in [n1, n3] {
            fs::create_dir_all(node.state_dir())?;
            mount(Some("tmpfs"), &node.state_dir(), Some("tmpfs"), MsFlags::empty(), Some("size=32m"))?;
        }
        n2.start()?;
        expect_finding(n2, "not_member", &[n2], &["in no cluster"])?;
        n2.stop()?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "web", 8080)?;
        let _backend = attach_backend(lab, n3, "web", "web1", "1")?;
        expect_quiet(n2)?;

        for node in [n3, n1] {
            let path = node.state_dir().join("filler");
            let mut filler = fs::File::create(&path)?;
            while filler.write_all(&[0; 4096]).is_ok() {}
            n1.ctl_output(&["node", "update", "n2", "--label-add", &format!("full={}", node.name())])?;
            expect_finding(n2, "disk_full", &[node], &["is full"])?;
            eventually("`node ls` shows it", TIMEOUT, || {
                let rows = n2.ctl(&["node", "ls"])?;
                ensure!(rows.matches("Faulty (disk full)").count() == 1, "{rows}");
                Ok(())
            })?;
            drop(filler);
            fs::remove_file(path)?;
            expect_quiet(n2)?;
        }

        n3.freeze(true)?;
        expect_finding(n1, "agent_frozen", &[n3], &[])?;
        ensure!(
            n3.ctl_fails(&["status"])?.contains("is frozen"),
            "`status` does not say that the agent is frozen"
        );
        expect_finding(n3, "agent_frozen", &[n3], &[])?;
        ensure!(examine(n3)?.1.examined == 2, "the frozen node does not ask the others");
        n3.freeze(false)?;

        fs::write(n3.resolv_conf(), "nameserver 127.0.0.1\n")?;
        expect_finding(n1, "resolver_dead", &[n3], &["127.0.0.1"])?;
        let _resolver = Dnsmasq::start(n3.netns(), ["--listen-address=127.0.0.1"])?;
        expect_quiet(n1)?;

        damage_maglev_tables(n2)?;
        let hint = expect_finding(n1, "kernel_differs", &[n2], &["backends of web"])?.hint;
        ensure!(command_in(&hint)? == "overlayctl doctor --repair", "{hint}");
        let repaired = n1.ctl(&["doctor", "--repair"])?;
        ensure!(repaired.contains("the table of the backends of web on n2"), "{repaired}");

        n1.ctl(&["network", "create", "tiny", "--subnet", "10.88.0.0/30"])?;
        let last = lab.attach(n1, "tiny", "last", &[])?;
        expect_finding(n2, "subnet_exhausted", &[], &["10.88.0.0/30", "tiny"])?;
        n1.ctl(&["endpoint", "detach", "last"])?;
        expect_quiet(n2)?;

        n1.attach(&last.netns, "blue", "gone", &[])?;
        last.netns.delete()?;
        let finding = expect_finding(n2, "namespace_missing", &[n1], &["gone"])?;
        ensure!(finding.severity == Severity::Warning && n1.status()?.ready, "{finding:#?}");
        follow(n1, &finding.hint.replace("NAME", "gone"))?;
        expect_quiet(n2)?;

        fill_conntrack_table(lab, n2)?;
        expect_finding(n2, "table_full", &[n2], &["tracked connections"])?;
        n2.netns().output(Command::new("conntrack").arg("--flush"))?;
        expect_quiet(n2)
    });
}

#[test]
fn a_lost_majority_is_cured_as_status_says() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_managers()?;
        wait_for_log(n1, "changed the members of the Raft group change=AddVoter", 1)?;
        n2.kill()?;
        lab.disconnect(n2)?;
        let hint = eventually("status names the cure", TIMEOUT * 4, || {
            n1.status()?
                .waiting_for
                .into_iter()
                .find(|line| line.contains("lost for good"))
                .context("not yet")
        })?;
        follow(n1, &hint)?;
        let hint = eventually("doctor names the lost node", TIMEOUT * 4, || {
            examine(n1)?.1.findings.into_iter().find(|it| it.kind == "node_down").context("not yet")
        })?
        .hint;
        eventually("the node can be removed as doctor says", TIMEOUT * 4, || follow(n1, &hint))?;
        expect_quiet(n1)
    });
}

/// A container keeps more connections open than the table holds.
#[test]
fn a_full_flow_table_is_named() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        set_max_flows(n2, 1024)?;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", 8080)?;
        let backend = attach_backend(lab, n2, "web", "web1", "1")?;
        wait_for_backends(&external, &targets(&[n2], 8080), &["web1"])?;
        let (client, listener) = (lab.attach(n2, "blue", "pool", &[])?, listen(&backend.endpoint.netns, 81)?);
        let vip = (inspect_service(n1, "web")?.service.vips[0].address, 81).into();
        expect_quiet(n1)?;
        let mut pool = Vec::new();
        eventually("doctor finds the full table", TIMEOUT * 4, || {
            pool.extend(connect(&client.netns, vip, &listener, 200)?);
            let findings = examine(n1)?.1.findings;
            let [finding] = &findings[..] else { anyhow::bail!("{findings:#?}") };
            ensure!(
                finding.summary.contains("flow table") && finding.place.nodes == [n2.name()],
                "{finding:#?}"
            );
            Ok(())
        })?;
        n2.ctl(&["flow", "flush", "--all"])?;
        expect_quiet(n1)
    });
}

/// Overwrites the first elements of the map that holds all Maglev tables.
fn damage_maglev_tables(node: &Node) -> Result<()> {
    let pin = node.pins().into_iter().find(|pin| pin.ends_with("MAGLEV")).context("no map MAGLEV")?;
    let shown = command::output(Command::new("bpftool").args(["-j", "map", "show", "pinned"]).arg(&pin))?;
    let size =
        serde_json::from_str::<serde_json::Value>(&shown)?["bytes_value"].as_u64().context("no size")?;
    for element in 0..=u8::MAX {
        let mut update = Command::new("bpftool");
        update.args(["map", "update", "pinned"]).arg(&pin).args([
            "key",
            &element.to_string(),
            "0",
            "0",
            "0",
            "value",
        ]);
        command::output(update.args((0..size).map(|_| "9")))?;
    }
    Ok(())
}

/// The limit is the same for all namespaces of a machine, so the table is really filled, with datagrams on loopback. Its
/// entries stay for ten minutes.
fn fill_conntrack_table(lab: &Lab, node: &Node) -> Result<()> {
    firewall::load_nftables(
        lab,
        node,
        "table inet track {\nchain out {\ntype filter hook output priority 0\nct state new accept\n}\n}",
    )?;
    node.netns().sysctl("net.netfilter.nf_conntrack_udp_timeout", "600")?;
    node.netns().run(|| {
        let size: u32 = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max")?.trim().parse()?;
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        for number in 0..size / 100 * 97 {
            socket.send_to(&[], (std::net::Ipv4Addr::from(0x7f01_0000 + number), 9))?;
        }
        Ok(())
    })
}

#[test]
fn a_certificate_that_cannot_be_renewed_is_named_without_a_manager() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        [n1, n2].iter().try_for_each(|node| node.start())?;
        let address = n1.addr().to_string();
        let token =
            n1.ctl(&["cluster", "init", "-q", "--cert-lifetime", "1m", "--advertise-addr", &address])?;
        n2.join_cluster(token.trim(), n1)?;
        expect_quiet(n2)?;
        n1.stop()?;
        expect_finding(n2, "agent_away", &[n1], &["does not run"])?;
        eventually("doctor names the certificate too", TIMEOUT * 6, || {
            let findings = examine(n2)?.1.findings;
            let named: Vec<_> =
                findings.iter().map(|it| format!("{} {}", it.kind, it.place.nodes.concat())).collect();
            ensure!(named == ["agent_away n1", "certificate_expires n2"], "{findings:#?}");
            Ok(())
        })
    });
}

#[test]
fn a_wrong_clock_is_named() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let clock = FakeClock::install(lab, &[n3])?;
        lab.form_cluster()?;
        for (seconds, words) in [(600, "ahead"), (-60, "behind")] {
            clock.set(seconds)?;
            expect_finding(n1, "wrong_clock", &[n3], &["The clock is wrong at n3", words])?;
            expect_finding(n3, "wrong_clock", &[n3], &[])?;
            clock.set(0)?;
            expect_quiet(n2)?;
        }
        Ok(())
    });
}
