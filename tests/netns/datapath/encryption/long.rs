//! Encrypted clusters in trouble.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::{EncryptionState, NodeDetail};
use overlay_harness::traffic::Ping;
use overlay_harness::{ExternalNetwork, Lab, Topology, Tunnel, eventually, is_unanswered};

use super::formats::Format;
use super::{Application, drops, form_encrypted, turn, turn_on_and_off, wait_for_state, wire};
use crate::services::mesh::Hook;
use crate::steps::{TIMEOUT, expect_error};

/// Enough for the doctor's probes to meet those of a waiting change.
const DOCTOR_RUNS: usize = 8;

#[test]
fn encryption_goes_on_and_off_over_ipv6() {
    Lab::run(Topology::of(2).over_ipv6(), |lab| {
        // For the clients.
        for node in lab.all_nodes() {
            node.netns().ip(&format!("address add {}/24 dev eth0", node.address(false)))?;
        }
        turn_on_and_off(lab)
    });
}

#[test]
fn nothing_leaves_in_clear_whatever_is_deleted() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let [n1, n2, _] = lab.nodes();
        let (mut tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        form_encrypted(&[n1, n2])?;
        let application = Application::deploy(lab, external, [n1, n2])?;
        // A ping that gets no answer has waited until the datagrams were through.
        let in_vain = |connections| {
            wire::burst(connections)?;
            application.shout()?;
            Ping::to(application.backend.endpoint.ip4()).none_answered(&application.caller.netns)
        };
        let connect = || -> Result<Vec<_>> {
            let mut connections = wire::connect(&application.caller.netns, &application.direct())?;
            connections.extend(wire::connect(application.external.client(), &application.published)?);
            Ok(connections)
        };
        wire::expect_no_payload(lab, || {
            application.expect_format(n1, Format::Translated)?;
            n1.kill()?;
            n2.kill()?;
            application.converse().context("without agents")?;
            application.expect_format(n1, Format::Translated).context("without agents")?;
            let [without_peer, without_device] = [connect()?, connect()?];

            // The kernel answers fragments for the data port with errors that quote them.
            n2.netns().ip("link delete overlay0")?;
            application.shout()?;
            n1.netns().ip("rule delete priority 2853")?;
            application.shout()?;
            let peer = tunnels[0].wg("show", &["peers"])?;
            tunnels[0].wg("set", &["peer", peer.trim(), "remove"])?;
            in_vain(without_peer).context("without the peer")?;
            tunnels[0].delete()?;
            in_vain(without_device).context("without the device")?;

            n1.start()?;
            n2.start()?;
            application.shout()?;
            tunnels[0].start()?;
            application.converse().context("after the repair")?;
            application.expect_format(n1, Format::Translated).context("after the repair")
        })?;
        ensure!(drops(n2, "in_clear")? > 0, "no ICMP error was held back");
        ensure!(drops(n1, "no_tunnel")? > 0, "no fragment was held back");
        Ok(())
    });
}

#[test]
fn a_node_boots_and_replaces_its_key_without_a_packet_in_clear() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (mut tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        form_encrypted(&nodes)?;
        let application = Application::deploy(lab, external, nodes)?;
        let key = || {
            let [node]: [NodeDetail; 1] = serde_json::from_str(&n1.ctl(&["node", "inspect", "n2"])?)?;
            Ok::<_, anyhow::Error>(node.tunnel.context("no tunnel")?.key.to_string())
        };
        let (before, known) = (key()?, tunnels[0].wg("show", &["peers"])?);
        wire::expect_no_payload(lab, || {
            // As after a boot, while the manager is away.
            n2.stop()?;
            n1.stop()?;
            tunnels[1].delete()?;
            ensure!(n2.run_agent(&["cleanup", "--keep-state"])?.0, "cleanup has failed");
            n2.start()?;
            application.shout()?;
            tunnels[1].start()?;
            eventually("n2 has its key again", TIMEOUT, || {
                ensure!(tunnels[1].wg("show", &["public-key"])? == known, "it has another one");
                Ok(())
            })?;
            n1.start()?;
            application.converse()?;

            let new = n2.ctl(&["node", "rotate-key"])?;
            ensure!(new.trim() != before && new.trim() == key()?, "{before}, then {new}");
            application.converse()?;
            ensure!(tunnels[0].wg("show", &["peers"])? == tunnels[1].wg("show", &["public-key"])?);
            ensure!(tunnels[0].wg("show", &["peers"])? != known, "n1 still has the former key");
            application.expect_format(n1, Format::Translated)
        })
    });
}

#[test]
fn a_node_reaches_only_the_agent_through_the_tunnel_and_nothing_once_removed() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        form_encrypted(&nodes)?;
        let application = Application::deploy(lab, external, nodes)?;

        let _listener = n1.netns().run(|| Ok(TcpListener::bind((n1.addr(), 22))?))?;
        let route = format!("{} dev {}", n1.addr(), tunnels[1].device());
        n2.netns().ip(&format!("route add {route} src {} table 7", n2.addr()))?;
        n2.netns().ip("rule add ipproto tcp dport 22 table 7")?;
        let connected = n2
            .netns()
            .run(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(n1.addr(), 22), Duration::from_secs(1))?));
        ensure!(is_unanswered(connected)? && drops(n1, "not_for_tunnel")? > 0, "the tunnel leads to port 22");

        n2.kill()?;
        n1.ctl(&["node", "rm", "--force", "n2"])?;
        eventually("n1 has no peer", TIMEOUT, || {
            ensure!(tunnels[0].wg("show", &["peers"])?.trim().is_empty(), "it has one");
            Ok(())
        })?;
        Ping::to(application.caller.ip4()).none_answered(&application.backend.endpoint.netns)
    });
}

#[test]
fn a_change_names_what_it_waits_for_and_outlives_its_leader() {
    Lab::run(Topology::of(4), |lab| {
        let [n1, n2, n3, n4] = lab.nodes();
        let mut tunnels = vec![Tunnel::configure(n4)?];
        for node in [n1, n2, n3] {
            tunnels.push(Tunnel::configure(node)?);
        }
        tunnels[1..].iter_mut().try_for_each(Tunnel::start)?;
        let external = ExternalNetwork::of(lab)?;
        lab.form_managers_of(&[n1, n2, n3])?;
        let application = Application::deploy(lab, external, [n2, n3])?;
        let block = |port: u16| {
            let rules = format!(
                "table netdev cut {{\nchain in {{\ntype filter hook ingress devices = {{ n1, n2, n3 }} priority 0\nudp dport {port} drop\n}}\n}}"
            );
            lab.switch()?.output(Command::new("nft").arg(rules))
        };
        let unblock = || lab.switch()?.output(Command::new("nft").arg("delete table netdev cut"));
        let waits_for = |text: &str| {
            eventually(&format!("the change waits for {text:?}"), 3 * TIMEOUT, || {
                let said = n2.ctl(&["cluster", "encryption"])?;
                ensure!(said.contains(text), "{said}");
                let status = n2.ctl(&["status"])?;
                ensure!(!status.contains("encrypted"), "{status}");
                Ok(())
            })
        };
        application.keeps_connections(|| {
            block(7945)?;
            n1.ctl(&["cluster", "encryption", "on", "--detach"])?;
            waits_for("allow UDP 7945")?;
            n1.kill()?;
            unblock()?;
            waits_for("waiting for n1: its agent does not answer")?;
            n1.start()?;
            wait_for_state(&[n1, n2, n3], EncryptionState::On)?;

            block(4789)?;
            n2.ctl(&["cluster", "encryption", "off", "--detach"])?;
            waits_for("allow UDP 4789")?;
            // The doctor's probes go through the tunnel, so their replies say nothing about the closed port.
            for _ in 0..DOCTOR_RUNS {
                n2.ctl_output(&["doctor"])?;
            }
            waits_for("allow UDP 4789")?;
            turn(&[n1, n2, n3], true)
        })?;

        n4.start()?;
        let token = n1.ctl(&["cluster", "join-token", "-q", "worker"])?;
        if !tunnels[0].is_in_kernel() {
            let join = ["cluster", "join", "--token", token.trim(), &n1.addr().to_string()];
            expect_error(n4, &join, &["the cluster encrypts", "wireguard-go"])?;
            ensure!(n1.status()?.nodes_total == 3, "it has joined all the same");
        }
        tunnels[0].start()?;
        n4.join_cluster(token.trim(), n1)?;
        wait_for_state(&[n4], EncryptionState::On)
    });
}

#[test]
fn a_change_goes_on_after_a_node_has_lost_its_first_sessions() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, _] = lab.nodes();
        let mut tunnels = Tunnel::on_all(lab)?;
        lab.form_cluster()?;
        let nft = |rules: &str| lab.switch()?.output(Command::new("nft").arg(rules));
        nft(
            "table netdev cut {\nchain in {\ntype filter hook ingress device n3 priority 0\nudp dport 7945 drop\n}\n}",
        )?;
        n1.ctl(&["cluster", "encryption", "on", "--detach"])?;
        // The node with the greater id waits for the other one's handshake.
        let waiting = &mut tunnels[usize::from(n1.status()?.node < n2.status()?.node)];
        eventually("n1 and n2 have a session", TIMEOUT, || {
            let handshakes = waiting.wg("show", &["latest-handshakes"])?;
            ensure!(handshakes.lines().any(|peer| !peer.ends_with("\t0")), "{handshakes}");
            Ok(())
        })?;
        // As after a boot.
        waiting.delete()?;
        waiting.start()?;
        nft("delete table netdev cut")?;
        wait_for_state(&nodes, EncryptionState::On)
    });
}
