//! A cure that Overlay prints must cure. Each test does only what the hint says.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::EncryptionState;
use overlay_api::model::Protocol;
use overlay_harness::{ExternalNetwork, Home, Lab, Node, Topology, Tunnel, eventually};

use super::joining::join;
use super::{form_encrypted, wait_for_state};
use crate::diagnosis::doctor::{expect_finding, expect_quiet};
use crate::hints::{follow, ports_in};
use crate::steps::{TIMEOUT, wait_until_told};

/// Makes the switch drop what goes to these ports of the node, as a cloud's security rules do.
fn close(lab: &Lab, node: &Node, ports: &[(Protocol, u16)]) -> Result<()> {
    let name = node.name();
    let rules: String =
        ports.iter().map(|(protocol, port)| format!("{protocol} dport {port} drop\n")).collect();
    let chain = format!("chain closed {{\ntype filter hook egress device {name:?} priority 0\n{rules}}}");
    let script =
        format!("table netdev {name}\ndelete table netdev {name}\ntable netdev {name} {{\n{chain}\n}}\n");
    lab.switch()?.output(Command::new("nft").arg(script)).map(drop)
}

/// Opens those of the closed ports that the hint names.
fn open_as_told(lab: &Lab, node: &Node, closed: &[(Protocol, u16)], hint: &str) -> Result<()> {
    let named = ports_in(hint);
    ensure!(
        !named.is_empty() && named.iter().all(|port| closed.contains(port)),
        "{closed:?} is closed: {hint}"
    );
    close(lab, node, &Vec::from_iter(closed.iter().copied().filter(|port| !named.contains(port))))
}

#[test]
fn opening_the_port_that_doctor_names_cures() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, _, n3] = lab.nodes();
        lab.form_cluster()?;
        for (ports, kind) in [
            ("UDP 4789", "data_port_blocked"),
            ("UDP and TCP 7946", "gossip_port_blocked"),
            ("TCP 2377", "api_port_blocked"),
        ] {
            let closed = ports_in(ports);
            close(lab, n3, &closed)?;
            let hint = eventually(&format!("doctor finds {kind}"), 4 * TIMEOUT, || {
                let diagnosis: overlay_api::Diagnosis =
                    serde_json::from_slice(&n1.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
                diagnosis.findings.into_iter().find(|it| it.kind == kind).context("it does not")
            })?
            .hint;
            open_as_told(lab, n3, &closed, &hint)?;
            expect_quiet(n1)?;
        }
        Ok(())
    });
}

#[test]
fn a_closed_tunnel_port_is_named_by_join_status_and_doctor() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, server, at_home] = lab.nodes();
        let (_tunnels, _external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        Home::new(lab, 100, false)?.take_in(lab, at_home.name(), at_home.netns(), 10)?;
        let (token, closed) = (form_encrypted(&[n1])?, ports_in("UDP 7945"));

        close(lab, n1, &closed)?;
        let remarks = join(at_home, &token, n1.addr())?;
        ensure!(remarks.contains("no handshake with n1; allow UDP 7945"), "{remarks}");
        expect_finding(at_home, "tunnel_blocked", &[n1, at_home], &[])?;
        let finding = expect_finding(n1, "tunnel_blocked", &[at_home], &["behind NAT"])?;
        ensure!(!at_home.status()?.ready, "a node without a handshake is ready");
        open_as_told(lab, n1, &closed, &finding.hint)?;
        wait_for_state(&[n1, at_home], EncryptionState::On)?;

        close(lab, server, &closed)?;
        join(server, &token, n1.addr())?;
        wait_until_told(server, "does not reply")?;
        open_as_told(lab, server, &closed, &server.status()?.waiting_for.concat())?;
        wait_for_state(&nodes, EncryptionState::On)?;
        expect_quiet(n1)
    });
}

#[test]
fn forwarding_the_port_lets_two_homes_meet() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let (_tunnels, _external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let homes = [Home::new(lab, 100, false)?, Home::new(lab, 101, true)?];
        let token = form_encrypted(&[n1])?;
        for (node, home, number) in [(n2, &homes[0], 10), (n3, &homes[1], 20)] {
            home.take_in(lab, node.name(), node.netns(), number)?;
            join(node, &token, n1.addr())?;
        }
        let finding = expect_finding(n1, "nat_between_nodes", &[n2, n3], &[])?;
        homes[1].forward(&ports_in(&finding.hint), 20)?;
        // The router has tracked the packets that it refused.
        homes[1].router().output(Command::new("conntrack").arg("--flush"))?;
        wait_for_state(&nodes, EncryptionState::On)?;
        expect_quiet(n1)
    });
}

#[test]
fn the_mtus_that_doctor_names_cure_in_clear() {
    Lab::run(Topology::of(3), |lab| {
        lab.form_cluster()?;
        follow_mtu_hints(lab)
    });
}

#[test]
fn the_mtus_that_doctor_names_cure_with_encryption() {
    Lab::run(Topology::of(3), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&lab.nodes::<3>())?;
        follow_mtu_hints(lab)
    });
}

fn follow_mtu_hints(lab: &Lab) -> Result<()> {
    let nodes @ [n1, _, n3] = lab.nodes();
    n3.netns().ip("link set eth0 mtu 1420")?;
    follow(n3, &expect_finding(n1, "small_mtu", &[n3], &["MTU of 1420"])?.hint)?;
    expect_quiet(n1)?;

    for node in nodes {
        // Nobody checks the size of segments that the kernel has yet to cut.
        node.netns().output(Command::new("ethtool").args(["-K", "eth0", "tx", "off"]))?;
    }
    lab.switch()?.ip("link set n3 mtu 1400")?;
    let finding = expect_finding(n1, "small_mtu", &[n3], &["bytes"])?;
    nodes.into_iter().try_for_each(|node| follow(node, &finding.hint))?;
    expect_quiet(n1)
}
